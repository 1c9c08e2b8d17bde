//! Every listener of members and proxies, crossed with protocol, content type, path, host and credentials. One rule
//! says which requests are served, and it holds for a real etcd 3.7.5, too.

use http::header::AUTHORIZATION;
use http_body_util::BodyExt;
use lockstep_host::net::dialer::{Address, Dialer};
use rcgen::DistinguishedName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::util::http2::{ACK, GOAWAY, PING, PREFACE, SETTINGS, frame};
use crate::util::wait::PATIENCE;

const MEMBER: &str = "$CERT $PEER_CERT --client-cert-auth --trusted-ca-file=DIR/ca.pem --host-whitelist=good.example \
                      --listen-client-urls=https://$client,http://$plain,unix://socket:0 --enable-pprof";
const TYPES: [&str; 6] = ["", "text/plain", "application/json", "application/grpc-web", GRPC, "application/grpc+proto"];
const GRPC: &str = "application/grpc";

/// A family of paths.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Family {
    /// A call that skips the router.
    ShortCall,
    Call,
    Gateway,
    V2,
    /// A page for `root`.
    Profile,
    /// A page for everybody, at this path.
    Open(&'static str),
}

use Family::*;

const CALLS: &[Family] = &[ShortCall, Call];
const PAGES: &[Family] = &[Gateway, V2, Profile, Open("/version")];
const ALL: &[Family] = &[ShortCall, Call, Gateway, V2, Profile, Open("/version")];
const PROXY: &[Family] = &[ShortCall, Call, Open("/proxy/metrics")];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Credentials {
    None,
    /// One of `root`.
    Token,
    /// One with the name `root`. Other clients have one without a name.
    Certificate,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    is_http2: bool,
    kind: &'static str,
    family: Family,
    host: &'static str,
    credentials: Credentials,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Role {
    Client,
    Metrics,
    Peer,
    GrpcProxy,
    /// It shows the members a certificate with the name `root`.
    V2Proxy,
}

#[derive(Debug)]
struct Listener {
    role: Role,
    address: Address,
    serves: &'static [Family],
}

/// A member with one port for everything, one with `--listen-client-http-urls`, and proxies in front of the first.
struct Site {
    is_ours: bool,
    pki: Pki,
    /// Each with a token of `root`.
    listeners: Vec<(Listener, String)>,
    _members: [Server; 2],
    _proxies: Vec<Process>,
    _ports: [Port; 5],
}

impl Probe {
    fn is_call(&self) -> bool {
        self.is_http2 && self.kind.starts_with(GRPC) && !self.kind.ends_with("-web")
    }

    /// The rule.
    fn is_served(&self, at: &Listener) -> bool {
        let Probe { family, credentials, .. } = *self;
        let is_root =
            credentials == Credentials::Token || (credentials == Credentials::Certificate && at.role == Role::Client);
        let checks_host = matches!(at.role, Role::Client | Role::V2Proxy) && !at.address.is_tls;
        let is_page = !self.is_call() && (!checks_host || self.host == "good.example");
        let is_permitted = match family {
            ShortCall | Call => self.is_call() && is_root,
            // The name in a certificate does not count at the gateway, not even that of a proxy.
            Gateway => is_page && credentials == Credentials::Token,
            Profile => is_page && is_root,
            V2 | Open(_) => is_page,
        };
        // Members speak only HTTP/1.1 with each other.
        is_permitted && at.serves.contains(&family) && !(self.is_http2 && at.role == Role::Peer)
    }

    /// The differences that `docs/reference/compatibility.md` lists.
    fn differs_in_etcd(&self, at: &Listener) -> bool {
        let has_http2_pages = at.address.is_tls && at.role != Role::GrpcProxy;
        match self.family {
            ShortCall | Call => false,
            V2 | Profile => true,
            Gateway if at.role == Role::V2Proxy && self.credentials == Credentials::Token => true,
            Gateway | Open(_) => self.is_http2 && (!has_http2_pages || self.kind.starts_with(GRPC)),
        }
    }

    /// The request, and a part of the answer if it is served.
    fn request(&self, token: &str) -> (Request<Full<Bytes>>, &'static str) {
        let (path, body, served): (_, &[u8], _) = match self.family {
            ShortCall => ("/etcdserverpb.KV/Range", b"\0\0\0\0\x03\n\x01k", "secret"),
            Call => ("/etcdserverpb.Auth/UserList", &[0; 5], "root"),
            Gateway => ("/v3/kv/range", br#"{"key":"aw=="}"#, "c2VjcmV0"),
            V2 => ("/v2/members", b"", "peerURLs"),
            Profile => ("/debug/pprof/cmdline", b"", "--enable-pprof"),
            Open(path) => (path, b"", "e"),
        };
        let mut request = Request::builder().method(if body.is_empty() { "GET" } else { "POST" });
        request = match self.is_http2 {
            true => request.uri(format!("https://{}{path}", self.host)).header("te", "trailers"),
            false => request.uri(path).header(HOST, self.host),
        };
        if !self.kind.is_empty() {
            request = request.header(CONTENT_TYPE, self.kind);
        }
        if self.credentials == Credentials::Token {
            request = request.header(AUTHORIZATION, token).header("token", token);
        }
        (request.body(Full::new(Bytes::from_static(body))).expect("a request"), served)
    }
}

enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Sender {
    async fn open(stream: Stream, is_http2: bool) -> hyper::Result<Sender> {
        Ok(if is_http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            Sender::Http2(sender)
        } else {
            let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
            tokio::spawn(connection);
            Sender::Http1(sender)
        })
    }

    /// The body of a response with status 200, or the empty text.
    async fn ask(&mut self, request: Request<Full<Bytes>>) -> hyper::Result<String> {
        let response = match self {
            Sender::Http1(sender) => {
                sender.ready().await?;
                sender.send_request(request).await?
            }
            Sender::Http2(sender) => sender.send_request(request).await?,
        };
        let is_ok = response.status() == 200;
        let body = response.into_body().collect().await?.to_bytes();
        Ok(if is_ok { String::from_utf8_lossy(&body).into_owned() } else { String::new() })
    }
}

async fn dial(pki: &Pki, address: &Address, credentials: Credentials, is_http2: bool) -> Stream {
    let name = if credentials == Credentials::Certificate { "root" } else { "nameless" };
    let client = Client::new(pki.client(name)).expect("the client's files are good");
    let dialer = Dialer { tls: Some(client.into()), ..Dialer::default() };
    dialer.dial(address, if is_http2 { Protocol::Http2 } else { Protocol::Http1 }).await.expect("an open port")
}

/// Writes a key, enables authentication, and returns a token of `root`.
async fn prepare(pki: &Pki, address: &str) -> String {
    let stream = dial(pki, &Address::of(address, true), Credentials::None, false).await;
    let mut sender = Sender::open(stream, false).await.expect("a connection");
    let mut answer = String::new();
    for (path, body) in [
        ("kv/put", r#"{"key":"aw==","value":"c2VjcmV0"}"#),
        ("auth/user/add", r#"{"name":"root","password":"root"}"#),
        ("auth/user/grant", r#"{"user":"root","role":"root"}"#),
        ("auth/enable", "{}"),
        ("auth/authenticate", r#"{"name":"root","password":"root"}"#),
    ] {
        let request = Request::post(format!("/v3/{path}")).header(HOST, "good.example").body(body.into());
        answer = sender.ask(request.expect("a request")).await.expect("an answer");
        assert_ne!(answer, "", "{path}");
    }
    serde_json::from_str::<serde_json::Value>(&answer).expect("JSON")["token"].as_str().expect("a token").to_owned()
}

impl Site {
    fn start(program: &Path) -> Site {
        let (pki, is_ours) = (Pki::new(), *program == lockstepd());
        pki.0.issue("root", &["127.0.0.1"]);
        pki.0.issue_with("nameless", &["127.0.0.1"], |params| params.distinguished_name = DistinguishedName::new());
        let flags = format!("{MEMBER} {}", if is_ours { "--enable-v2" } else { "" });
        let whole = Server::start(program, &pki, &flags);
        let split =
            Server::start(program, &pki, &format!("{flags} --listen-client-http-urls=https://$http,http://$http"));
        let [of_whole, of_split] =
            [whole.address("client"), split.address("http")].map(|address| runtime().block_on(prepare(&pki, &address)));

        let ports = [(); 5].map(|()| Port::reserve());
        let [grpc, metrics, secure, v2, unused] = ports.each_ref().map(Port::address);
        let run = |program: &Path, flags: String, ready: &str| {
            let flags = pki.text(&flags);
            let words: Vec<&str> = flags.split_whitespace().collect();
            let mut running = process::start(process::command(program, whole.dir.path(), &words, &[]));
            running.line(ready);
            running
        };
        let grpc_proxy = |address: &str, flags: &str| {
            let own = format!("--listen-addr={address} --advertise-client-url={address} {flags}");
            run(program, format!("grpc-proxy start --endpoints={} {own}", whole.address("plain")), "started gRPC proxy")
        };
        // etcd 3.7 has no proxy for the v2 API.
        let v2_flags = format!(
            "--proxy=on --data-dir=proxy --listen-client-urls=http://{v2} --advertise-client-urls=http://{v2} \
             --listen-peer-urls=http://{unused} --name=proxy --initial-cluster=default=https://{} \
             --cert-file=DIR/root.pem --key-file=DIR/root-key.pem --trusted-ca-file=DIR/ca.pem $PEER_CERT \
             --peer-trusted-ca-file=DIR/ca.pem --host-whitelist=good.example",
            whole.address("peer")
        );
        let proxies = vec![
            grpc_proxy(&grpc, &format!("--metrics-addr=http://{metrics}")),
            grpc_proxy(
                &secure,
                "--cert-file=DIR/nameless.pem --key-file=DIR/nameless-key.pem --trusted-ca-file=DIR/ca.pem",
            ),
            run(&lockstepd(), v2_flags, "v2 proxy started listening on client requests"),
        ];

        let tls = |member: &Server, port| format!("https://{}", member.address(port));
        let socket = |member: &Server| format!("unix://{}/socket:0", member.dir.path().display());
        let listeners: [(Role, String, &[Family], &String); 14] = [
            (Role::Client, tls(&whole, "client"), ALL, &of_whole),
            (Role::Client, whole.address("plain"), ALL, &of_whole),
            (Role::Client, socket(&whole), ALL, &of_whole),
            (Role::Client, tls(&split, "client"), CALLS, &of_split),
            (Role::Client, split.address("plain"), CALLS, &of_split),
            (Role::Client, socket(&split), CALLS, &of_split),
            (Role::Client, tls(&split, "http"), PAGES, &of_split),
            (Role::Client, split.address("http"), PAGES, &of_split),
            (Role::Metrics, tls(&whole, "metrics"), &[Open("/health")], &of_whole),
            (Role::Peer, tls(&whole, "peer"), &[Open("/version")], &of_whole),
            (Role::GrpcProxy, grpc, PROXY, &of_whole),
            (Role::GrpcProxy, format!("https://{secure}"), PROXY, &of_whole),
            (Role::Metrics, metrics, &[Open("/proxy/metrics")], &of_whole),
            (Role::V2Proxy, v2, PAGES, &of_whole),
        ];
        let listeners = listeners.map(|(role, url, serves, token)| {
            (Listener { role, address: Address::of(&url, false), serves }, token.clone())
        });
        Site { is_ours, pki, listeners: listeners.into(), _members: [whole, split], _proxies: proxies, _ports: ports }
    }

    /// Sends all probes that share a connection. Returns those with a wrong result.
    async fn probe(&self, at: &Listener, token: &str, credentials: Credentials, is_http2: bool) -> Vec<String> {
        let open = at.serves.iter().copied().find(|family| matches!(family, Open(_))).unwrap_or(Open("/version"));
        let families = [ShortCall, Call, Gateway, V2, Profile, open];
        let (mut sender, mut wrong) = (None::<Sender>, Vec::new());
        for (family, kind) in families.into_iter().flat_map(|family| TYPES.map(|kind| (family, kind))) {
            for host in ["good.example", "bad.example"] {
                let probe = Probe { is_http2, kind, family, host, credentials };
                if !self.is_ours && probe.differs_in_etcd(at) {
                    continue;
                }
                let (request, served) = probe.request(token);
                // A server may close the connection after a refusal, or because it does not speak the protocol.
                let asking = async {
                    if let Some(open) = &mut sender
                        && let Ok(answer) = open.ask(request.clone()).await
                    {
                        return Ok(answer);
                    }
                    // The peer port refuses the handshake of a client that announces only HTTP/2.
                    let stream = dial(&self.pki, &at.address, credentials, is_http2 && at.role != Role::Peer).await;
                    sender.insert(Sender::open(stream, is_http2).await?).ask(request).await
                };
                let answer =
                    tokio::time::timeout(PATIENCE, asking).await.unwrap_or_else(|_| panic!("{at:?} {probe:?}"));
                let is_served = answer.is_ok_and(|answer| answer.contains(served));
                if is_served != probe.is_served(at) {
                    wrong.push(format!("{:?} {:?}: {probe:?}: served: {is_served}", at.role, at.address));
                }
            }
        }
        wrong
    }

    /// Whether a client without a call is disconnected for pings that follow each other at once.
    async fn limits_pings(&self, at: &Listener) -> bool {
        const PINGS: usize = 6;
        let mut stream = dial(&self.pki, &at.address, Credentials::None, true).await;
        let pings = frame(PING, 0, 0, b"lockstep").repeat(PINGS);
        stream.write_all(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), &pings].concat()).await.expect("a connection");
        stream.flush().await.expect("a connection");
        let mut answered = 0;
        while answered < PINGS {
            let mut head = [0; 9];
            stream.read_exact(&mut head).await.expect("a frame");
            let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
            stream.read_exact(&mut payload).await.expect("its payload");
            match (head[3], head[4]) {
                (PING, ACK) => answered += 1,
                (GOAWAY, _) => return payload.ends_with(b"too_many_pings"),
                _ => {}
            }
        }
        false
    }
}

#[test]
fn every_listener_serves_only_what_its_guards_allow() {
    for_each_program(&[()], |program, ()| {
        let (site, runtime) = (Site::start(program), runtime());
        let mut wrong = Vec::new();
        for (at, token) in &site.listeners {
            let certificate = Some(Credentials::Certificate).filter(|_| at.address.is_tls);
            for credentials in [Credentials::None, Credentials::Token].into_iter().chain(certificate) {
                // etcd's peer port leaves a client of HTTP/2 waiting.
                let has_http2 = site.is_ours || at.role != Role::Peer;
                for is_http2 in [false, true].into_iter().filter(|is_http2| !is_http2 || has_http2) {
                    wrong.extend(runtime.block_on(site.probe(at, token, credentials, is_http2)));
                }
            }
        }
        assert!(wrong.is_empty(), "{}:\n{}", program.display(), wrong.join("\n"));
    });
}

/// In etcd, pings are limited where grpc-go has the connection. Go's HTTP server has those with TLS of a member's port
/// for everything, and those of ports without gRPC.
#[test]
fn pings_are_limited_on_the_same_listeners_as_in_etcd() {
    for_each_program(&[()], |program, ()| {
        let site = Site::start(program);
        for (at, _) in &site.listeners {
            let has_calls = at.serves.contains(&Call);
            let has_http2 = at.role != Role::Peer && (site.is_ours || has_calls || at.address.is_tls);
            if has_http2 {
                let is_limited =
                    runtime().block_on(async { tokio::time::timeout(PATIENCE, site.limits_pings(at)).await });
                let expected = has_calls && !(at.serves == ALL && at.address.is_tls);
                assert_eq!(is_limited, Ok(expected), "{} {at:?}", program.display());
            }
        }
    });
}
