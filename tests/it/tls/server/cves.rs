//! Vulnerabilities that etcd had in its use of TLS. `tests/it/tls/handshakes.rs` tests them without a server.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::routing::get;
use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::tls::{self, ServerSettings};
use lockstep_host::net::url;
use lockstep_host::os::open_files;
use lockstep_server::config;
use lockstep_server::connection::listen::{self, Listener, ServeOptions, SocketOptions};
use lockstep_server::pool::workers::Workers;
use tokio::net::UnixStream;
use tokio::sync::watch;

use super::*;
use crate::limits::hostile_clients::under_limit;
use crate::util::skip::skip;

/// Flags that add or change listeners, and the ports that must refuse a revoked certificate. In etcd, one listener
/// ignored the CRL file as soon as there was another one for HTTP.
const LISTENERS: &[(&str, &[&str])] = &[("", &["client", "metrics", "peer"])];

#[test]
fn cve_2026_59818_the_crl_file_holds_on_every_port() {
    let pki = Pki::new();
    for_each_program(LISTENERS, |program, (flags, ports)| {
        let flags = format!(
            "$CERT --trusted-ca-file=DIR/ca.pem --client-crl-file=DIR/crl \
             $PEER_CERT --peer-trusted-ca-file=DIR/ca.pem --peer-crl-file=DIR/crl {flags}"
        );
        let mut server = Server::start(program, &pki, &flags);
        for port in *ports {
            server.check(port, "revoked", &pki, "revoked");
            server.check(port, "bob", &pki, "");
        }
    });
}

/// The error of a handshake that others have displaced.
const TOO_MANY: &str = "tls: the handshake was ended because too many others have begun since";

fn server(pki: &Pki, handshake_timeout: Duration) -> Arc<tls::Server> {
    let common = Settings { trusted_ca_file: String::new(), handshake_timeout, ..pki.client("server").common };
    Arc::new(tls::Server::new(ServerSettings { common, ..ServerSettings::default() }).expect("good files"))
}

/// Waits until the server closes the connection. Fails if it is still open after 9 s. By default, handshakes end after
/// 10 s.
fn wait_for_end(mut stream: TcpStream) {
    stream.set_read_timeout(Some(Duration::from_secs(9))).expect("a socket");
    let read = stream.read(&mut [0]);
    let is_closed = match &read {
        Ok(bytes) => *bytes == 0,
        Err(error) => error.kind() == ErrorKind::ConnectionReset,
    };
    assert!(is_closed, "{read:?}");
}

/// A client that does not finish its handshake is disconnected, whether the port is for TLS only or not.
#[test]
fn cve_2026_73500_idle_clients_are_disconnected() {
    let pki = Pki::new();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _inside = runtime.enter();
    let tls = server(&pki, Duration::from_secs(2));
    let (_stop, stopped) = watch::channel(false);
    let serve = |urls: &str| {
        let listeners = Listener::bind_all(&url::parse_list(urls).unwrap(), SocketOptions::default(), Some(&tls));
        let listeners = listeners.unwrap();
        assert_eq!(listeners.len(), 1);
        let address = listeners[0].address().to_owned();
        let options = ServeOptions::new(&config::load(&[], &[]).unwrap().config, 100);
        let app = Router::new().route("/health", get(|| async { "" }));
        runtime.spawn(listen::serve(listeners, app, options, Workers::start(1).unwrap(), stopped.clone()));
        address
    };
    let addresses = ["https://127.0.0.1:0", "http://127.0.0.1:0,https://127.0.0.1:0"].map(serve);
    // The beginning of a handshake: a record of 512 bytes, of which one arrives.
    const BEGINNING: &[u8] = &[22, 3, 1, 2, 0, 1];
    let idle = [(&addresses[0], &b""[..]), (&addresses[0], BEGINNING), (&addresses[1], BEGINNING)];
    let idle = idle.map(|(address, beginning)| {
        let mut idle = TcpStream::connect(address).unwrap();
        idle.write_all(beginning).unwrap();
        idle
    });
    idle.into_iter().for_each(wait_for_end);
    let client = Client::new(pki.client("nobody")).unwrap();
    let dialer = Dialer { tls: Some(Arc::new(client)), ..Dialer::default() };
    for address in addresses {
        let answer = runtime.block_on(dialer.request(&Address::of(&address, true), "GET", "/health"));
        assert_eq!(answer, Ok((200, String::new())));
    }
}

/// The 1,001st unfinished handshake ends the first one.
#[tokio::test]
async fn cve_2026_73500_unfinished_handshakes_are_limited() {
    // This raises the limit of the test's own open files.
    if open_files::connections().unwrap().clients < 3_000 {
        skip("the limit of open files is too low");
        return;
    }
    let pki = Pki::new();
    let tls = server(&pki, Duration::from_secs(3_600));
    let mut idle = Vec::new();
    let mut begin = || {
        let (near, far) = UnixStream::pair().unwrap();
        idle.push(far);
        let tls = tls.clone();
        tokio::spawn(async move { tls.accept(Stream::Unix(near)).await.map(drop) })
    };
    let handshakes: Vec<_> = (0..1_001).map(|_| begin()).collect();
    let mut handshakes = handshakes.into_iter();
    let error = handshakes.next().unwrap().await.unwrap().unwrap_err();
    assert_eq!(error.to_string(), TOO_MANY);
    assert!(handshakes.all(|handshake| !handshake.is_finished()));
}

/// Half of the connections that the limit of open files allows can be unfinished handshakes. So idle clients cannot
/// keep others out.
#[test]
fn cve_2026_73500_idle_clients_do_not_keep_others_out() {
    let pki = Pki::new();
    let dir = tempfile::tempdir().unwrap();
    let ports = [Port::reserve(), Port::reserve()].map(|port| (port.address(), port));
    let (client, peer) = (&ports[0].0, &ports[1].0);
    let flags = pki.text(&format!(
        "$CERT --listen-client-urls=https://{client} --advertise-client-urls=https://{client} \
         --listen-peer-urls=http://{peer} --heartbeat-interval=20 --election-timeout=200 --unsafe-no-fsync"
    ));
    let flags: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
    // The limit allows 310 clients.
    let mut running = process::start(under_limit(600, &flags, dir.path()));
    running.line("serving client traffic securely");
    let mut idle: Vec<TcpStream> = (0..400).map(|_| TcpStream::connect(client).unwrap()).collect();
    wait_for_end(idle.remove(0));
    assert_eq!(running.line("rejected connection on client endpoint")["error"], TOO_MANY);
    let bob = Arc::new(Client::new(pki.client("bob")).unwrap());
    let dialer = Dialer { tls: Some(bob), ..Dialer::default() };
    let answer = runtime().block_on(dialer.request(&Address::of(client, true), "GET", "/health"));
    assert_eq!(answer.map(|(status, _)| status), Ok(200));
    // The newest idle client has not reached its deadline. So this is not why the other one was served.
    let newest = idle.last_mut().unwrap();
    newest.set_nonblocking(true).unwrap();
    assert_eq!(newest.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
}
