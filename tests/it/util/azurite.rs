//! Microsoft's emulator of Azure's blob storage, on loopback.

use std::io::{Read, Write};
use std::net::TcpStream;

use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::oracle;
use super::port::Port;
use super::process::{self, Process};
use super::wait::{PATIENCE, eventually};

const KEY: &str = "test-secret";

pub struct Azurite {
    _process: Process,
    port: Port,
    _dir: tempfile::TempDir,
}

impl Azurite {
    /// Starts a server with the account `test` and its container `backups`. Returns `None` if it is not installed.
    pub fn start() -> Option<Azurite> {
        let (script, node) =
            (oracle::installed("azurite-3.35.0/node_modules/.bin/azurite-blob")?, oracle::tool("node")?);
        let (dir, port) = (tempfile::tempdir().expect("a folder"), Port::reserve());
        let accounts = format!("test:{}", BASE64.encode(KEY));
        let mut command = process::command(&node, dir.path(), &[], &[("AZURITE_ACCOUNTS", &accounts)]);
        command.arg(script).args(["--blobHost", "127.0.0.1", "--blobPort", &port.number().to_string()]);
        command.args(["--disableTelemetry", "--inMemoryPersistence", "--silent"]);
        let process = Process::with_log(command, &dir.path().join("azurite.log"));
        eventually("Azurite listens", || TcpStream::connect(port.address()).is_ok());
        assert_eq!(create_container(&port).expect("an answer"), "HTTP/1.1 201");
        Some(Azurite { _process: process, port, _dir: dir })
    }

    pub fn endpoint(&self) -> String {
        self.port.url()
    }

    /// The key and the endpoint.
    pub fn env(&self) -> [(&'static str, String); 1] {
        let text = format!("AccountName=test;AccountKey={};BlobEndpoint={}/test;", BASE64.encode(KEY), self.endpoint());
        [("AZURE_STORAGE_CONNECTION_STRING", text)]
    }
}

/// Returns the status.
fn create_container(port: &Port) -> std::io::Result<String> {
    let version = "x-ms-version:2023-11-03";
    // The signature covers eleven standard headers, which are all absent.
    let signed = format!("PUT{}{version}\n/test/test/backups\nrestype:container", "\n".repeat(12));
    let signature = BASE64.encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, KEY.as_bytes()), signed.as_bytes()));
    let headers = format!("Host: 127.0.0.1\r\n{version}\r\nAuthorization: SharedKey test:{signature}");
    let mut stream = TcpStream::connect(port.address())?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "PUT /test/backups?restype=container HTTP/1.1\r\n{headers}\r\n\r\n")?;
    std::io::read_to_string(stream.take(12))
}
