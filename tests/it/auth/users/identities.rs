//! Every call of etcd's API, by every kind of identity, ends as on etcd.

use lockstep::proto::schema::{Kind as Type, METHODS, Method};
use prost::Message;

use super::*;
use crate::util::certificates::Authority;
use crate::util::port::Port;

/// The common name of the client's certificate, if it has one, and the user whose token it sends.
const IDENTITIES: [(Option<&str>, &str); 9] = [
    (None, ""),
    (None, "alice"),
    (Some(""), ""),
    (Some(""), "alice"),
    (Some(""), "invalid"),
    (Some("stranger"), ""),
    (Some("alice"), ""),
    (Some("root"), "alice"),
    (Some("root"), ""),
];

/// A cluster with users, with a plain URL and one that needs a certificate. `alice` may use the keys from `k` to `l`.
pub(super) fn with_certificates(kind: Kind, ca: &Authority, port: &Port, more: &[&str]) -> Option<(Cluster, String)> {
    let server = ca.issue("server", &["127.0.0.1"]);
    let mut cluster = Cluster::prepare(kind, 1, &[&["--unsafe-no-fsync", "--bcrypt-cost=4"], more].concat())?;
    let (plain, url) = (cluster.members[0].client_url(), port.url().replace("http", "https"));
    cluster.members[0].args_mut().extend([
        format!("--listen-client-urls={plain},{url}"),
        format!("--cert-file={}", server.cert_file),
        format!("--key-file={}", server.key_file),
        format!("--trusted-ca-file={}", server.trusted_ca_file),
        "--client-cert-auth".to_owned(),
    ]);
    cluster.start_all();
    allow(&with_alice(&cluster).0, "r", permission::Type::Readwrite, "k", "l").expect("a permission");
    Some((cluster, url))
}

/// A request with only what it needs. Each identity and service has its own, so that no lock waits for another.
fn request(method: &Method, identity: usize) -> Vec<u8> {
    let field = |value: &[u8]| [&[0x0a, value.len() as u8], value].concat();
    let key = field(format!("k{identity}{}", &method.path[1..5]).as_bytes());
    let urls = || vec!["http://127.0.0.1:1".to_owned()];
    match method.input.fields.iter().find(|field| field.number == 1).map(|field| field.kind) {
        Some(Type::Text | Type::Bytes) if !method.path.contains("Cluster/") && !method.path.contains("Auth/") => key,
        _ if method.path.ends_with("/Watch") => field(&key),
        _ if method.path.ends_with("/MemberAdd") => {
            MemberAddRequest { peer_ur_ls: urls(), is_learner: true }.encode_to_vec()
        }
        _ if method.path.ends_with("/MemberUpdate") => {
            MemberUpdateRequest { id: 1, peer_ur_ls: urls() }.encode_to_vec()
        }
        // The leader's key is the second field.
        Some(Type::Message(leader)) if leader.name.ends_with("LeaderKey") => field(&[&[0x12], &key[1..]].concat()),
        _ => Vec::new(),
    }
}

fn outcomes(kind: Kind) -> Option<Vec<String>> {
    let (ca, port) = (Authority::new(), Port::reserve());
    let (cluster, url) = with_certificates(kind, &ca, &port, &[])?;
    let connect = |name: &str| {
        let certificate = ca.issue_with(&format!("user-{name}"), &[], |params| {
            params.distinguished_name = rcgen::DistinguishedName::new();
            let field = if name.is_empty() { rcgen::DnType::OrganizationName } else { rcgen::DnType::CommonName };
            params.distinguished_name.push(field, if name.is_empty() { "shop" } else { name });
        });
        Client::connect_as(&certificate, &url).expect("a connection")
    };
    let (root, mut outcomes) = (connect("root"), Vec::new());
    for (number, (name, user)) in IDENTITIES.into_iter().enumerate() {
        let client = name.map_or_else(|| cluster.client(0), connect);
        let client = match user {
            "" => client,
            "invalid" => client.with_token("invalid.1"),
            user => client.with_token(logged_in(&cluster.members[0].client_url(), user).token().expect("a token")),
        };
        for method in METHODS.iter().filter(|method| !method.path.starts_with("/locksteppb")) {
            let outcome = match client.call_raw(method.path, &request(method, number), 1) {
                Ok(answers) if method.path.ends_with("/Watch") => {
                    WatchResponse::decode(answers[0].clone()).expect("a response").cancel_reason
                }
                Ok(_) => "succeeds".to_owned(),
                // etcd ends this stream without a reason.
                Err(_) if method.path.ends_with("/Observe") => "fails".to_owned(),
                Err(status) => format!("{:?}: {}", status.code(), status.message()),
            };
            if outcome == "succeeds" && method.path.ends_with("/AuthDisable") {
                root.auth_enable(AuthEnableRequest {}).expect("authentication");
            }
            outcomes.push(format!("{} by {name:?} with {user:?}: {outcome}", method.path));
        }
    }
    Some(outcomes)
}

/// RabbitMQ calls `Status` before it logs in, with a certificate that has no common name.
#[test]
fn every_call_by_every_identity_ends_as_on_etcd() {
    let ours = outcomes(Kind::Lockstepd).expect("lockstepd is built");
    assert!(ours.iter().any(|it| it.ends_with(r#"/Status by Some("") with "": succeeds"#)));
    let Some(theirs) = outcomes(Kind::Etcd(Etcd::V37)) else { return };
    let differences = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs);
    let differences = Vec::from_iter(differences.map(|(ours, theirs)| format!("ours: {ours}\netcd: {theirs}")));
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
