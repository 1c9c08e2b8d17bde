//! A real S3 server on loopback: the SeaweedFS that `.ci/oracles` installs.

use crate::compare::oracles;
use crate::servers::{free_ports, spawn};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

pub const BUCKET: &str = "s3://bench";
const IDENTITIES: &str = r#"{"identities": [{"name": "bench", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "bench-key", "secretKey": "bench-secret"}]}]}"#;
const FLAGS: &str = "-logtostderr server -dir=. -ip=127.0.0.1 -s3 -s3.config=s3.json -s3.port.iceberg=0 \
    -s3.localSocket=s3.sock -filer.localSocket=filer.sock -master.telemetry=false -master.peers=none \
    -master.volumeSizeLimitMB=1024 -volume.max=64";
const UP_WITHIN: Duration = Duration::from_secs(60);

pub struct S3 {
    child: Child,
    dir: PathBuf,
}

impl S3 {
    /// Also puts its keys and endpoint into the environment, for all programs that are started afterwards.
    ///
    /// # Safety
    ///
    /// This process must have no other thread.
    pub unsafe fn start(dir: &Path) -> Result<S3, String> {
        let program = oracles()?.join("seaweedfs-4.18/bin/weed");
        if !program.is_file() {
            return Err(format!("there is no {}: run .ci/oracles", program.display()));
        }
        let prepared = std::fs::create_dir_all(dir).and_then(|()| std::fs::write(dir.join("s3.json"), IDENTITIES));
        prepared.map_err(|why| format!("create {}: {why}", dir.display()))?;
        let ports = free_ports(8).map_err(|why| format!("find free ports: {why}"))?;
        let mut command = Command::new(program);
        command.current_dir(dir).env_clear().args(FLAGS.split_whitespace());
        for (service, pair) in ["master", "volume", "filer", "s3"].iter().zip(ports.chunks(2)) {
            command.args([format!("-{service}.port={}", pair[0]), format!("-{service}.port.grpc={}", pair[1])]);
        }
        let s3 = S3 { child: spawn(&mut command, &dir.join("log"))?, dir: dir.to_owned() };
        let (filer, gateway, started) = (ports[4], ports[6], Instant::now());
        // The filer makes a bucket of each folder in `/buckets`.
        while !succeeds(gateway, "GET /healthz") || !succeeds(filer, "POST /buckets/bench/") {
            if started.elapsed() > UP_WITHIN {
                return Err(format!("SeaweedFS has not started in {} s", UP_WITHIN.as_secs()));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        let endpoint = format!("http://127.0.0.1:{gateway}");
        // SAFETY: no other thread reads the environment.
        variables(&endpoint).iter().for_each(|(name, value)| unsafe { std::env::set_var(name, value) });
        Ok(s3)
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// The environment of a client.
pub fn variables(endpoint: &str) -> [(&str, &str); 5] {
    [
        ("AWS_ACCESS_KEY_ID", "bench-key"),
        ("AWS_SECRET_ACCESS_KEY", "bench-secret"),
        ("AWS_SESSION_TOKEN", ""),
        ("AWS_ENDPOINT_URL_S3", endpoint),
        ("NO_PROXY", "127.0.0.1"),
    ]
}

/// Reads only the status. On a busy machine, SeaweedFS keeps a connection open after its last answer.
fn succeeds(port: u16, request: &str) -> bool {
    let mut status = [0; 11];
    let read = TcpStream::connect(("127.0.0.1", port)).and_then(|mut stream| {
        stream.set_read_timeout(Some(UP_WITHIN))?;
        stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
        stream.read_exact(&mut status)
    });
    read.is_ok() && status == *b"HTTP/1.0 20"
}
