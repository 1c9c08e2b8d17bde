//! A real S3 server on loopback: SeaweedFS.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use super::oracle;
use super::port::Port;
use super::process::Process;
use super::wait::{PATIENCE, eventually};

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}]}]}"#;
const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];

pub struct S3 {
    process: Process,
    /// For each of [`SERVICES`]: the port for HTTP, and that for gRPC.
    ports: [(Port, Port); 4],
    _dir: tempfile::TempDir,
}

impl S3 {
    /// Starts a server with the bucket `backups`. Returns `None` if SeaweedFS is not installed.
    pub fn start() -> Option<S3> {
        let (weed, dir) = (oracle::seaweedfs()?, tempfile::tempdir().expect("a folder"));
        fs::write(dir.path().join("s3.json"), IDENTITIES).expect("a file");
        let ports = SERVICES.map(|_| (Port::reserve(), Port::reserve()));
        let mut command = Command::new(weed);
        command.current_dir(dir.path()).env_clear().args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1"]);
        command.args([
            "-s3",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            "-s3.localSocket=s3.sock",
            "-filer.localSocket=filer.sock",
        ]);
        command.args([
            "-master.telemetry=false",
            "-master.peers=none",
            "-master.volumeSizeLimitMB=256",
            "-volume.max=64",
        ]);
        for (service, (http, grpc)) in SERVICES.iter().zip(&ports) {
            command.args([
                format!("-{service}.port={}", http.number()),
                format!("-{service}.port.grpc={}", grpc.number()),
            ]);
        }
        let s3 = S3 { process: Process::with_log(command, &dir.path().join("seaweedfs.log")), ports, _dir: dir };
        eventually("SeaweedFS answers", || succeeds(&s3.ports[3].0, "GET /healthz"));
        // The filer makes a bucket of each folder in `/buckets`.
        assert!(succeeds(&s3.ports[2].0, "POST /buckets/backups/"), "the bucket is made");
        Some(s3)
    }

    /// The keys and the endpoint. This variable for the endpoint takes precedence over all others.
    pub fn env(&self) -> [(&'static str, String); 5] {
        [
            ("AWS_ACCESS_KEY_ID", "test-key".to_owned()),
            ("AWS_SECRET_ACCESS_KEY", "test-secret".to_owned()),
            ("AWS_SESSION_TOKEN", String::new()),
            ("AWS_ENDPOINT_URL_S3", self.ports[3].0.url()),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ]
    }

    /// SIGSTOP makes every request hang, until SIGCONT.
    pub fn signal(&self, signal: i32) {
        self.process.signal(signal);
    }
}

/// Reads only the status. On a busy machine, SeaweedFS keeps a connection open after its last answer.
fn succeeds(port: &Port, request: &str) -> bool {
    let mut status = [0; 11];
    let read = TcpStream::connect(port.address()).and_then(|mut stream| {
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(format!("{request} HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())?;
        stream.read_exact(&mut status)
    });
    read.is_ok() && status == *b"HTTP/1.0 20"
}
