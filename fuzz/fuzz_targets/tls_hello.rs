//! Sends arbitrary bytes to a port with TLS. The handshake must end with an error, and not at its deadline.
#![no_main]

use std::io::ErrorKind;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use lockstep_host::net::stream::Stream;
use lockstep_host::net::tls::{Server, ServerSettings, Settings, self_signed};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;

static SERVER: LazyLock<Server> = LazyLock::new(|| {
    let folder = std::env::temp_dir().join(format!("lockstep-fuzz-{}", std::process::id()));
    let (cert_file, key_file) = self_signed::files(&folder, &["localhost".to_owned()], 1).unwrap();
    let common = Settings { cert_file, key_file, ..Settings::default() };
    let server = Server::new(ServerSettings { common, ..ServerSettings::default() }).unwrap();
    std::fs::remove_dir_all(folder).unwrap();
    server
});

fuzz_target!(|data: &[u8]| {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let (mut near, far) = UnixStream::pair().unwrap();
        let send = async {
            let _ = near.write_all(data).await;
            let _ = near.shutdown().await;
        };
        let (accepted, ()) = tokio::join!(SERVER.accept(Stream::Unix(far)), send);
        assert_ne!(accepted.unwrap_err().kind(), ErrorKind::TimedOut);
    });
});
