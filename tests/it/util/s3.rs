//! A real S3 server on loopback: SeaweedFS.

use std::fs;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use super::oracle;
use super::process::{Port, http_get, log_to, read_log};

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}]}]}"#;
const SERVICES: [&str; 4] = ["master", "volume", "filer", "s3"];

pub struct S3 {
    child: Child,
    /// For each of [`SERVICES`]: the port for HTTP, and that for gRPC.
    ports: [(Port, Port); 4],
    _dir: tempfile::TempDir,
}

impl S3 {
    /// Starts a server with the bucket `backups`. Returns `None` if SeaweedFS is not installed.
    pub fn start() -> Option<S3> {
        let weed = oracle::seaweedfs()?;
        // After a long build, its start can take more than a minute. Reading its 200 MB first keeps a cold disk out of
        // the time limit.
        std::io::copy(&mut fs::File::open(&weed).expect("a file"), &mut std::io::sink()).expect("it is readable");
        Some((0..2).find_map(|_| S3::try_start(&weed)).expect("SeaweedFS answers"))
    }

    fn try_start(weed: &Path) -> Option<S3> {
        let dir = tempfile::tempdir().expect("a folder");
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
        let (log, began) = (dir.path().join("log"), Instant::now());
        log_to(&mut command, &log);
        let mut s3 = S3 { child: command.spawn().expect("SeaweedFS starts"), ports, _dir: dir };
        while http_get(&s3.ports[3].0.url(), "/healthz").is_none() {
            if began.elapsed() > Duration::from_secs(120) || !matches!(s3.child.try_wait(), Ok(None)) {
                eprintln!("SeaweedFS does not answer:\n{}", read_log(&log));
                return None;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        // The filer makes a bucket of each folder in `/buckets`.
        let mut filer = std::net::TcpStream::connect(s3.ports[2].0.address()).expect("the filer answers");
        let request = b"POST /buckets/backups/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n";
        std::io::Write::write_all(&mut filer, request).expect("a request");
        let answer = std::io::read_to_string(filer).expect("an answer");
        assert!(answer.starts_with("HTTP/1.0 20"), "{answer}");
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
        // SAFETY: kill(2) accesses no memory of this process, and the child has not been waited for.
        assert_eq!(unsafe { libc::kill(self.child.id() as libc::pid_t, signal) }, 0);
    }
}

impl Drop for S3 {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
