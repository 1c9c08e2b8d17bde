//! Names of hosts that are usual around etcd, and not on the web.

use std::process::Stdio;

use super::*;
use crate::cluster::discovery::network::in_private_network;
use crate::util::oracle::missing;
use crate::util::soak;
use crate::util::wait::PATIENCE;

/// HAProxy with `sni req.hdr(host)` sends a port with the server name.
#[tokio::test]
async fn clients_may_send_any_server_name() {
    let authority = Authority::new();
    let files = authority.issue("both", &["localhost"]);
    let server = Server::new(server(files.clone())).unwrap();
    let handshakes = [
        "-tls1_3",
        "-tls1_3 -ciphersuites TLS_AES_128_GCM_SHA256",
        // The server lacks the first group, and asks for a second hello.
        "-tls1_3 -groups ffdhe2048:P-256",
        "-tls1_2",
        // The hello takes several records.
        &format!("-max_send_frag 512 -alpn {},h2", vec!["x".repeat(200); 4].join(",")),
    ];
    for name in ["etcd", "10.0.0.1", "etcd:2379", "etcd.1", "[::1]:2379"] {
        for options in handshakes {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let mut openssl = std::process::Command::new("openssl");
            openssl.args(["s_client", "-quiet", "-connect", &listener.local_addr().unwrap().to_string()]);
            openssl.args(["-servername", name, "-cert", &files.cert_file, "-key", &files.key_file]);
            openssl.args(options.split(' ')).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
            let Ok(openssl) = openssl.spawn() else { return missing("openssl") };
            let connected = tokio::time::timeout(PATIENCE, listener.accept()).await;
            let accepted = server.accept(Stream::Tcp(connected.expect("openssl connects").unwrap().0)).await;
            let mut stream = accepted.unwrap_or_else(|error| panic!("{name} {options}: {error}"));
            assert_eq!(stream.peer_certificate().unwrap().common_name, "both");
            stream.write_all(b"hello").await.unwrap();
            stream.shutdown().await.unwrap();
            let output = openssl.wait_with_output().unwrap();
            assert_eq!(output.stdout, b"hello", "{name} {options}: {}", String::from_utf8_lossy(&output.stderr));
        }
    }
}

/// A pod has a name for each service that selects it, and only one of them may be in its certificate.
#[test]
fn a_wildcard_is_compared_with_all_names_of_an_address() {
    in_private_network(|dns| {
        let authority = Authority::new();
        let settings = server(authority.issue("server", &["localhost"]));
        let server = Server::new(ServerSettings { skip_client_san_verification: false, ..settings }).unwrap();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        dns.set_zone("7.0.0.10.in-addr.arpa PTR 10-0-0-7.clients\n7.0.0.10.in-addr.arpa PTR etcd-0.etcd");
        for (pattern, is_accepted) in [("*.clients", true), ("*.etcd", true), ("*.others", false)] {
            let client = Client::new(client(authority.issue("peer", &[pattern]))).unwrap();
            let accepted = runtime.block_on(async {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let socket = tokio::net::TcpSocket::new_v4().unwrap();
                socket.bind("10.0.0.7:0".parse().unwrap()).unwrap();
                let near = Stream::Tcp(socket.connect(listener.local_addr().unwrap()).await.unwrap());
                let far = Stream::Tcp(listener.accept().await.unwrap().0);
                tokio::join!(server.accept(far), client.connect(near, "localhost", Protocol::Http1)).0
            });
            assert_eq!(accepted.is_ok(), is_accepted, "{pattern}: {accepted:?}");
        }
    });
}

/// A record with the shortest hello of TLS 1.2 that has this server name.
fn hello(name: &[u8]) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let name = [&[0, 0][..], &sized(&sized(&[&[0][..], &sized(name)].concat()))].concat();
    let signatures = [0, 13, 0, 4, 0, 2, 4, 3];
    let groups = [0, 10, 0, 4, 0, 2, 0, 23];
    let body =
        [&[3, 3][..], &[7; 32], &[0, 0, 2, 0xc0, 0x2b, 1, 0], &sized(&[&name, &signatures[..], &groups].concat())];
    [&[22, 3, 1][..], &sized(&[&[1, 0][..], &sized(&body.concat())].concat())].concat()
}

proptest! {
    #![proptest_config(soak::property(500, 39))]

    /// An intact hello is answered whatever its name is. A damaged one ends with an error.
    #[test]
    fn every_hello_is_answered_or_refused(
        name in prop::collection::vec(any::<u8>(), 1..20),
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..3),
    ) {
        static SERVER: std::sync::LazyLock<Server> =
            std::sync::LazyLock::new(|| Server::new(server(Authority::new().issue("server", &[]))).unwrap());
        let mut bytes = hello(&name);
        for (at, byte) in &changes {
            *at.get_mut(&mut bytes) = *byte;
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (accepted, answer) = runtime.block_on(async {
            let (mut near, far) = UnixStream::pair().unwrap();
            near.write_all(&bytes).await.unwrap();
            near.shutdown().await.unwrap();
            let accepted = SERVER.accept(Stream::Unix(far)).await;
            let mut answer = Vec::new();
            near.read_to_end(&mut answer).await.unwrap();
            (accepted, answer)
        });
        prop_assert_ne!(accepted.unwrap_err().kind(), ErrorKind::TimedOut);
        prop_assert!(!changes.is_empty() || answer.first() == Some(&22), "{:?}", answer);
    }
}
