//! Promotions with authentication enabled: only `root` gets one, at the peer port and through a follower, whichever
//! programs the two members run.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lockstep_host::net::dialer::{Address, Dialer};
use lockstep_host::net::tls::{self, ClientSettings, Settings};
use serde_json::Value;

use crate::util::certificates::Authority;
use crate::util::cluster::{Cluster, Kind};
use crate::util::ctl::Ctl;
use crate::util::oracle::Etcd;
use crate::util::process::lockstepd;
use crate::util::wait::eventually;

const FLAGS: [&str; 2] = ["--unsafe-no-fsync", "--strict-reconfig-check=false"];
const LEADER: usize = 0;
const FOLLOWER: usize = 1;
/// The answer to a permitted promotion of a member that does not exist.
const PERMITTED: &str = "etcdserver: member not found";

/// The name in a client's certificate, and the user with which it logs in.
type Who = (&'static str, Option<&'static str>);

const ROOT_BY_CERTIFICATE: Who = ("root", None);
const ROOT_BY_TOKEN: Who = ("nobody", Some("root:root"));
const ALICE: Who = ("nobody", Some("alice:alice"));

struct Two {
    cluster: Cluster,
    authority: Authority,
    members: Settings,
}

impl Two {
    fn start(programs: [&Path; 2]) -> Two {
        let authority = Authority::new();
        let members = authority.issue("member", &["127.0.0.1"]);
        for name in ["root", "nobody"] {
            authority.issue(name, &[]);
        }
        let mut cluster = Cluster::prepare(Kind::Lockstepd, 2, &FLAGS).expect("lockstepd is built");
        for (member, program) in cluster.members.iter_mut().zip(programs) {
            member.run_as(program);
            member.secure(&members);
            member.spawn();
        }
        cluster.members.iter_mut().for_each(|member| member.wait_ready());
        let two = Two { cluster, authority, members };
        for words in ["user add root:root", "user add alice:alice", "user grant-role root root", "auth enable"] {
            eventually(words, || {
                let done = two.ctl(LEADER, ROOT_BY_CERTIFICATE, words);
                done.or_else(|error| if error.contains("already exists") { Ok(error) } else { Err(error) })
            });
        }
        two
    }

    fn ctl(&self, at: usize, (name, user): Who, words: &str) -> Result<String, String> {
        let url = self.cluster.members[at].client_url();
        let user = user.map(|user| format!("--user={user}")).unwrap_or_default();
        let line = format!("--endpoints={url} --cacert=ca.pem --cert={name}.pem --key={name}-key.pem {user} {words}");
        let ended = Ctl::within(self.authority.dir.path()).run(&line);
        if ended.code == Some(0) { Ok(ended.stdout) } else { Err(ended.stderr) }
    }

    /// Makes [`LEADER`] lead.
    fn settle(&self) {
        eventually("the first member leads", || {
            let status = self.ctl(LEADER, ROOT_BY_CERTIFICATE, "endpoint status -w json")?;
            let status: Value = serde_json::from_str(&status).expect("JSON");
            let status = &status[0]["Status"];
            let id = status["header"]["member_id"].as_u64().expect("an id");
            if status["leader"] == id {
                return Ok(());
            }
            self.ctl(FOLLOWER, ROOT_BY_CERTIFICATE, &format!("move-leader {id:x}"))
                .and(Err("it has not led".to_owned()))
        });
    }

    fn token(&self, name: &str) -> String {
        let tls = self.tls();
        let client = crate::util::load::client(vec![self.cluster.members[LEADER].client_url()], Some(tls));
        let request = super::AuthenticateRequest { name: name.to_owned(), password: name.to_owned() };
        block_on(async {
            let mut auth = super::auth_client::AuthClient::new(client.connection().await.service);
            auth.authenticate(request).await.expect("a login").into_inner().token
        })
    }

    fn tls(&self) -> Arc<tls::Client> {
        let common = self.members.clone();
        Arc::new(tls::Client::new(ClientSettings { common, ..ClientSettings::default() }).expect("good files"))
    }

    /// The status with which the leader's peer port answers a promotion of a member that does not exist.
    fn ask_peer_port(&self, token: &str) -> u16 {
        let dialer = Dialer { tls: Some(self.tls()), ..Dialer::default() };
        let address = Address::of(&self.cluster.members[LEADER].peer_url(), true);
        let header = if token.is_empty() { String::new() } else { format!("Authorization: {token}\r\n") };
        block_on(dialer.request_with(&address, "POST", "/members/promote/9", &header)).expect("an answer").0
    }

    /// Repeats a request until it gets the expected answer, because an election may come in between.
    fn check(&self, expected: &str, ask: impl Fn() -> String) {
        eventually(expected, || {
            self.settle();
            let answer = ask();
            if answer.contains(expected) { Ok(()) } else { Err(format!("{answer}, and not {expected}")) }
        });
    }
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(future)
}

/// `without_token` is the status of the peer port for a request without a token. `by_certificate` is the follower's
/// answer to `root` without a token; an etcd has none but a timeout.
fn check(programs: [Option<PathBuf>; 2], without_token: u16, by_certificate: Option<&str>) {
    let [Some(leader), Some(follower)] = &programs else { return };
    let mut two = Two::start([leader, follower]);
    two.check(&without_token.to_string(), || two.ask_peer_port("").to_string());
    if without_token != 404 || *leader == lockstepd() {
        for (token, status) in [(two.token("root"), 404), (two.token("alice"), 500), ("guess.1".to_owned(), 500)] {
            two.check(&status.to_string(), || two.ask_peer_port(&token).to_string());
        }
    }
    let callers =
        [(ROOT_BY_TOKEN, Some(PERMITTED)), (ALICE, Some("permission denied")), (ROOT_BY_CERTIFICATE, by_certificate)];
    for (who, expected) in callers {
        let Some(expected) = expected else { continue };
        two.check(expected, || two.ctl(FOLLOWER, who, "member promote 9").expect_err("there is no such member"));
    }

    let who = if by_certificate == Some(PERMITTED) { ROOT_BY_CERTIFICATE } else { ROOT_BY_TOKEN };
    let learner = two.cluster.newcomer(&[LEADER, FOLLOWER], &FLAGS);
    two.cluster.members[learner].run_as(&lockstepd());
    two.cluster.members[learner].secure(&two.members);
    let add = format!("member add m2 --learner --peer-urls={}", two.cluster.members[learner].peer_url());
    let added = eventually("a learner", || two.ctl(LEADER, ROOT_BY_CERTIFICATE, &add));
    let promote = format!("member promote {}", added.split_whitespace().nth(1).expect("the id"));
    if who == ROOT_BY_CERTIFICATE {
        two.check("in sync with leader", || two.ctl(FOLLOWER, who, &promote).expect_err("it has not started"));
    }
    two.cluster.members[learner].spawn();
    two.check("promoted", || two.ctl(FOLLOWER, who, &promote).unwrap_or_else(|error| error));
}

fn ours() -> Option<PathBuf> {
    Some(lockstepd())
}

#[test]
fn only_root_promotes() {
    check([ours(), ours()], 500, Some(PERMITTED));
}

#[test]
fn only_root_promotes_beside_an_etcd() {
    let etcd = || Etcd::V37.program("etcd");
    check([etcd(), ours()], 500, Some("send the promotion to the leader"));
    check([ours(), etcd()], 500, None);
}
