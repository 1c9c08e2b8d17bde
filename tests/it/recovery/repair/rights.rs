//! Who gets help at the peer port.

use std::io::{BufRead, BufReader};
use std::net::TcpListener;

use serde_json::{Value, json};

use super::*;
use crate::util::certificates::Authority;
use crate::util::http::{Response, exchange};

const NOT_SENT: &str = "the process there has not sent this request";

/// Asks member 0 in the name of the member `id`. `ticket` is the line of a header, or empty.
fn ask(cluster: &Cluster, what: &str, id: u64, ticket: &str, body: &str) -> Response {
    let cluster_id = cluster.status(0).header.expect("a header").cluster_id;
    let request = format!(
        "POST /lockstep/repair/{what} HTTP/1.1\r\nHost: peer\r\nConnection: close\r\nX-Server-From: {id:x}\r\n\
         X-Etcd-Cluster-ID: {cluster_id:x}\r\n{ticket}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    exchange(&cluster.members[0].peer_url(), request.as_bytes()).expect("a text")
}

fn break_store(member: &mut Process) {
    eventually("the peers are noted", || member.data_dir.join("member/peers.json").exists());
    member.terminate();
    std::fs::write(member.data_dir.join(STORE_PATH), noise(8_192)).expect("the store");
}

#[test]
fn nobody_is_helped_in_the_name_of_a_member() {
    let (mut cluster, _) = filled(&[REJOIN]);
    let (before, ids) = (members(&cluster), [0, 1, 2].map(|i| cluster.member_id(i)));
    break_store(&mut cluster.members[2]);
    for (what, id) in ["rows", "store"].into_iter().flat_map(|what| ids.map(|id| (what, id))) {
        assert_eq!(ask(&cluster, what, id, "", "").status, 503);
        let answer = ask(&cluster, what, id, "X-Lockstep-Ticket: 0\r\n", "");
        assert!(answer.status == 503 && answer.body.contains("has not confirmed"), "{answer:?}");
    }

    // The damaged member knows only an address that is no member's any more, and so keeps waiting.
    let former = TcpListener::bind("127.0.0.1:0").expect("a port");
    let path = cluster.members[2].data_dir.join("member/peers.json");
    let mut noted: Value = serde_json::from_slice(&std::fs::read(&path).expect("the peers")).expect("JSON");
    noted["peer_urls"] = json!([format!("http://{}", former.local_addr().expect("an address"))]);
    std::fs::write(&path, noted.to_string()).expect("the peers");
    former.set_nonblocking(true).expect("a socket");
    cluster.members[2].spawn();
    eventually("the refusal of a ticket that is passed on", || {
        let Ok((call, _)) = former.accept() else { return false };
        let mut lines = BufReader::new(&call).lines().map_while(Result::ok);
        let Some(ticket) = lines.find(|line| line.to_lowercase().starts_with("x-lockstep-ticket")) else {
            return false;
        };
        let answer = ask(&cluster, "store", ids[2], &format!("{ticket}\r\n"), "");
        assert_eq!(answer.status, 503);
        answer.body.contains("is not its listed peer URL")
    });

    let url = cluster.members[2].peer_url();
    let presence = eventually("the nonce", || http_get(&url, "/lockstep/repair/presence")).1;
    let presence: Value = serde_json::from_str(&presence).expect("JSON");
    let applicant = json!({ "name": "m2", "peer_urls": [url], "nonce": presence["nonce"] }).to_string();
    eventually("the refusal of a copied nonce", || ask(&cluster, "rejoin", 0, "", &applicant).body.contains(NOT_SENT));
    assert_eq!(members(&cluster), before);
}

#[test]
fn with_one_ca_a_member_warns_and_is_repaired_and_a_client_does_not_join() {
    let authority = Authority::new();
    let (own, client) = (authority.issue("member", &["127.0.0.1"]), authority.issue("client", &[]));
    let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &[REJOIN]).expect("lockstepd");
    cluster.members.iter_mut().for_each(|member| member.secure(&own));
    cluster.start_all();
    cluster.members[0].wait_for_log("the peer port accepts the certificates of clients");
    break_store(&mut cluster.members[1]);
    cluster.members[1].spawn();
    cluster.members[1].wait_for_log("fetched the store");

    let (cert, key, ca) = (&client.cert_file, &client.key_file, &client.trusted_ca_file);
    let new = cluster.newcomer(&[0], &[REJOIN, "--peer-cert-file", cert, "--peer-key-file", key]);
    cluster.members[new].add_flags(&["--peer-trusted-ca-file", ca]);
    cluster.members[new].spawn();
    cluster.members[new].wait_for_log("a new member needs https://");
    assert_eq!(cluster.members[new].wait_end().code(), Some(1));
}
