//! Tests of the simulator's checkers for watches, leases, locks and rights. Each case has a script of observations, and
//! the objection that the checker must report.
//!
//! A script constructs the rows of each revision: `made 3 a=1 -b` puts `a` and deletes `b` at revision 3. The rows'
//! create revisions and versions follow from earlier lines. [`Script::line`] describes the notation.

use std::collections::BTreeMap;

use lockstep_core::member::auth::Identity;
use lockstep_core::member::error::EtcdError;
use lockstep_core::member::raft::{Persist, Role, Status};
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Instant;
use lockstep_proto::etcdserverpb::{InternalRaftRequest, LeaseGrantRequest, LeaseRevokeRequest, TxnRequest};
use lockstep_proto::mvccpb::event::EventType;
use lockstep_proto::mvccpb::{Event, KeyValue};
use lockstep_proto::raftpb::{Entry, EntryType};
use lockstep_sim::check::{self, Checker, Objection, Seen, WatchEvent};
use lockstep_sim::fault::Words;
use lockstep_sim::history::{Operation, Outcome};
use lockstep_sim::knobs::Knobs;
use lockstep_sim::member::{Setup, header};
use lockstep_sim::ops::{OpAnswer, WatchOp};
use lockstep_sim::quiet_cluster::QuietCluster;
use lockstep_sim::requests::put;
use prost::Message;

/// A script, the `place` of the expected objection, and a part of its `story`. The last two are empty if the checker
/// must report nothing.
type Case = (&'static str, &'static str, &'static str);

const WATCHES: &[Case] = &[
    ("made 2 a=1; made 3 a=2; watch 1 a from 2; created 1 3; hear 1 3 2:a 3:a; over", "", ""),
    ("made 2 a=1; watch 1 a; created 1 2; made 3 a=2; made 4 b=1; made 5 -a; hear 1 5 3:a 5:a; over", "", ""),
    // The comments in this table name the guarantees of a watch, which `sim/src/check/watches.rs` explains.
    // Ordered, unique, resumable:
    ("made 2 a=1; made 3 a=2; watch 1 a from 2; hear 1 3 2:a 3:a; hear 1 2 2:a", "events out of order", "heard of 3"),
    ("made 2 a=1; watch 1 a from 2; hear 1 2 2:a; hear 1 2 2:a", "duplicate event", "heard of that"),
    (
        "made 2 a=1; watch 1 a from 2; hear 1 2 2:a; broken 1; watch 1 a from 3; hear 1 2 2:a",
        "event from before",
        "from 3",
    ),
    ("made 2 a=1; made 3 a=2; watch 1 a from 9; hear 1 3 3:a", "event from before the start", "from 9"),
    // Atomic: all events of a revision are in one response.
    ("made 2 a=1 b=1; watch 1 a to c from 2; hear 1 2 2:a", "revision torn apart", "without b"),
    ("made 2 a=1 b=1; watch 1 a to c from 2; created 1 2; hear 1 2 2:a 2:b; over", "", ""),
    // Reliable: no event is missing.
    ("made 2 a=1; made 3 a=2; watch 1 a from 2; hear 1 3 3:a", "event lost", "never of a at 2"),
    ("made 2 a=1; watch 1 a from 2; created 1 2; rest 2; over", "event never came", "a at 2"),
    ("made 2 a=1; watch 1 a from 2; created 1 2; hear 1 2 2:a; rest 2; over", "", ""),
    // The member still sends old events to another watcher, or has caught up.
    (
        "made 2 b=1; made 3 a=1 b=2; watch 1 a from 2; watch 2 b from 2; created 1 3; created 2 3; \
         hear 2 2 2:b; rest 3; over",
        "",
        "",
    ),
    (
        "made 2 a=1; made 3 b=1; made 4 c=1; watch 1 a from 2; watch 2 b from 2; created 1 4; created 2 4; \
         hear 2 4 3:b; rest 4; over",
        "event never came",
        "a at 2",
    ),
    ("watch 1 a; over", "watch never answered", "watcher 1"),
    ("made 2 a=1; watch 1 a from 2; created 1 2; broken 1; rest 2; over", "", ""),
    // Bookmarkable: a progress notification covers all events up to its revision.
    ("made 2 a=1; watch 1 a from 2; created 1 2; progress 1 2", "progress ahead of events", "up to 2"),
    ("made 2 a=1; watch 1 a from 2; created 1 2; hear 1 2 2:a; progress 1 2; made 3 a=2; hear 1 3 3:a; over", "", ""),
    ("made 2 a=1; made 3 a=2; watch 1 a from 2; hear 1 3 2:a", "progress ahead of events", "a at 3"),
    ("watch 1 a; created 1 1; progress 1 5; made 2 a=1; hear 1 2 2:a", "event behind progress", "up to 5"),
    ("watch 1 a; created 1 1; wants 1 5; progress 1 4", "progress older than the question", "when 5 was"),
    ("watch 1 a; created 1 1; wants 1 5; progress 1 5; progress 1 6", "", ""),
    // prevKV and isCreate: an event has the correct previous value, create revision and version.
    ("made 2 a=1; made 3 a=2; watch 1 a from 2 prev; hear 1 3 2:a 3:a", "", ""),
    ("made 2 a=1; made 3 a=2; watch 1 a from 2 prev; hear 1 3 2:a 3:a:noprev", "wrong previous value", "before it was"),
    ("made 2 a=1; made 3 a=2; watch 1 a from 2; hear 1 3 2:a 3:a:recreated", "wrong event", "it says"),
    ("made 2 a=1; made 3 a=2:recreated", "row that does not follow", "is version 2 since 2"),
    // Filter: a watcher receives only the events that it requested.
    ("made 2 a=1; made 3 -a; watch 1 a from 2 no-put; created 1 3; hear 1 3 3:a; over", "", ""),
    ("made 2 a=1; made 3 -a; watch 1 a from 2 no-put; hear 1 3 2:a 3:a", "event that was not asked for", "not what"),
    ("made 2 b=1; watch 1 a from 2; hear 1 2 2:b", "event that was not asked for", "not what"),
    ("made 2 a=1; watch 1 a from 2; compacted 1 1", "canceled without need", "before 1 is gone"),
];

const LEASES: &[Case] = &[
    ("clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; clocks 1 2000; write 6 revoke 7; commit 6", "", ""),
    (
        "clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; clocks 1 1500; write 6 revoke 7; commit 6",
        "revoked while kept alive",
        "1500 ms had passed",
    ),
    (
        // An answered keep-alive extends the lease from the time at which the keep-alive was sent, here at 1000 ms.
        "clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; clocks 1 1000; renew 1 7; renewed 1 7 2
         clocks 1 2500; write 6 revoke 7; commit 6",
        "revoked while kept alive",
        "1500 ms had passed",
    ),
    (
        // A keep-alive without a response does not have to extend the lease.
        "clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; clocks 1 1000; renew 1 7
         clocks 1 2500; write 6 revoke 7; commit 6",
        "",
        "",
    ),
    (
        // An answered keep-alive counts even if its response arrives after the revocation.
        "clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; clocks 1 1000; renew 1 7
         clocks 1 2500; write 6 revoke 7; commit 6; renewed 1 7 2",
        "revoked while kept alive",
        "1500 ms had passed",
    ),
    (
        // The leader decides by its own clock. This clock has jumped ahead, so it shows that the lease has expired.
        "clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; clocks 1 9000; write 6 revoke 7; commit 6",
        "",
        "",
    ),
    (
        "clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; revoke 7; clocks 1 100; write 6 revoke 7; commit 6",
        "",
        "",
    ),
    ("clocks 1 0; grant 7 2; write 5 grant 7; commit 5; granted; renew 1 7; renewed 1 7 0", "lease is not there", "7"),
    (
        // Member 1 leads for 8 s. After that, the next leader wrongly reports that all 20 s of the lease are left.
        "clocks 1 0; grant 7 20; write 5 grant 7; commit 5; granted; lead 1 term:2 commit:6; steady 1 2 10 8000
         clocks 2 9000; lead 2 term:3 commit:99; left 7 20",
        "time of a lease begins anew",
        "20 s left",
    ),
    (
        "clocks 1 0; grant 7 20; write 5 grant 7; commit 5; granted; lead 1 term:2 commit:6; steady 1 2 10 8000
         clocks 2 9000; lead 2 term:3 commit:99; left 7 12",
        "",
        "",
    ),
];

const LOCKS: &[Case] = &[
    ("made 2 lock/a/7=; made 3 lock/a/8=; told 3 owns lock/a 7; told 3 waits lock/a 8", "", ""),
    ("made 2 lock/a/7=; made 3 lock/a/8=; told 3 owns lock/a 8", "two holders", "lock/a/7 since 2"),
    ("made 2 lock/a/7=; made 3 -lock/a/7; made 4 lock/a/8=; told 4 owns lock/a 8", "", ""),
    // A response is judged as of its own revision: lease 7 holds the lock at revision 3, and lease 8 at revision 4.
    ("made 2 lock/a/7=; made 3 lock/a/8=; made 4 -lock/a/7; told 3 owns lock/a 7; told 4 owns lock/a 8", "", ""),
    ("made 2 lock/a/7=; made 3 -lock/a/7; told 3 owns lock/a 7", "holder without a key", "it is nobody"),
    ("made 2 lock/a/7=; told 2 waits lock/a 7", "wait for nobody", "to wait"),
    ("fence 7 x; made 2 lock/a/7=; made 3 guard/lock/a=x", "", ""),
    (
        "fence 7 x; made 2 lock/a/7=; made 3 lock/a/8=; made 4 -lock/a/7; made 5 guard/lock/a=x",
        "fenced write of who has no lock",
        "was there from 2 to 4",
    ),
    (
        "fence 7 x; fence 8 y; made 2 lock/a/7=; made 3 lock/a/8=; made 4 guard/lock/a=y; made 5 guard/lock/a=x",
        "fenced write of who was overtaken",
        "came at 3",
    ),
    ("made 2 elect/a/7=p; made 3 elect/a/8=q; made 4 elect/a/7=r; told 4 leads elect/a elect/a/7 r", "", ""),
    ("made 2 elect/a/7=p; made 3 elect/a/7=r; told 2 leads elect/a elect/a/7 p", "", ""),
    ("made 2 elect/a/7=p; made 3 elect/a/7=r; told 3 leads elect/a elect/a/7 p", "not who leads", "\"r\""),
    ("made 2 elect/a/7=p; made 3 elect/a/8=q; told 3 leads elect/a elect/a/8 q", "not who leads", "elect/a/7"),
];

/// Client 1 is `root`, and client 2 is `u2`.
const RIGHTS: &[Case] = &[
    ("users; log 6 root@5 allow r0 write a; log 7 root@6 give u2 r0; log 8 u2@7 put a 1; made 2 a=1", "", ""),
    ("users; log 6 u2@5 put a 1; made 2 a=1", "write without a right", "no right to Write a"),
    ("users; log 6 u2@5 put a 1; log 7 root@5 put a 1; made 2 a=1", "", ""),
    ("users; log 6 u2@5 swap a 1 nested; made 2 a=1", "write without a right", "no right to Write a"),
    (
        "users; log 6 root@5 allow r0 write a; log 7 root@6 give u2 r0; log 8 u2@7 swap a 1; made 2 a=1",
        "write without a right",
        "no right to Read a",
    ),
    (
        "users; log 6 root@5 allow r0 write a; log 7 root@6 give u2 r0; log 8 u2@6 put a 1; made 2 a=1",
        "write without a right",
        "identified at auth revision 6",
    ),
    ("users; log 6 u2@5 allow r0 readwrite a; log 7 u2@5 put a 1; made 2 a=1", "write without a right", "u2"),
    ("ask 2 get a; read 2 a=1; users", "", ""),
    ("users; ask 2 get a; read 2 a=1", "answer without a right", "of u2"),
    ("users; ask 1 get a; read 2 a=1", "", ""),
    // The user loses the right while the request is under way, and in the second case before that.
    (
        "users; log 6 root@5 allow r0 read a to c; log 7 root@6 give u2 r0; ask 2 get b; log 8 root@7 take u2 r0
         read 2 b=1",
        "",
        "",
    ),
    (
        "users; log 6 root@5 allow r0 read a to c; log 7 root@6 give u2 r0; log 8 root@7 take u2 r0; ask 2 get b
         read 2 b=1",
        "answer without a right",
        "of u2",
    ),
    ("users; ask 2 get a; denied", "", ""),
    (
        "users; log 6 root@5 allow r0 read a to c; log 7 root@6 give u2 r0; publish 7; ask 2 get b; denied",
        "refused in spite of a right",
        "u2 had the right",
    ),
    ("users; publish 5; ask 2 watch 1 a; made 2 a=1; hear 1 2 2:a", "event without a right", "of u2"),
    ("users; log 6 root@5 allow r0 read a; log 7 root@6 give u2 r0; ask 2 watch 1 a; made 2 a=1; hear 1 2 2:a", "", ""),
];

#[test]
fn rights_checker_reports_violations_and_nothing_else() {
    check("rights", RIGHTS);
}

#[test]
fn watch_checker_reports_violations_and_nothing_else() {
    check("watches", WATCHES);
}

#[test]
fn lease_checker_reports_violations_and_nothing_else() {
    check("leases", LEASES);
}

#[test]
fn lock_checker_reports_violations_and_nothing_else() {
    check("locks", LOCKS);
}

fn check(name: &str, cases: &[Case]) {
    let mut wrong = Vec::new();
    for (script, place, words) in cases {
        let knobs = Knobs { lease_checkpoint_ms: 500, ..Knobs::plain(3, 60_000) };
        let checker = check::all(&knobs).into_iter().find(|checker| checker.name() == name).expect("a checker");
        let found = Script::new(checker).run(script);
        let is_right = match &found {
            Ok(()) => place.is_empty(),
            Err(objection) => {
                !place.is_empty() && objection.place.starts_with(place) && objection.story.contains(words)
            }
        };
        if !is_right {
            wrong.push(format!("{name} must report {place:?}, {words:?} for\n{script}\nand reports {found:#?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

/// A script that is being run.
struct Script {
    checker: Box<dyn Checker>,
    now_us: u64,
    /// The number of the newest operation.
    number: u64,
    /// The client of the newest operation, and the operation.
    client: u64,
    asked: String,
    /// The TTL of the newest grant.
    ttl_s: i64,
    /// Whether the newest watcher requested previous values.
    with_prev: bool,
    newest: BTreeMap<String, KeyValue>,
    /// By revision and key: the key's row at this revision, and its row before that.
    made: BTreeMap<(i64, String), (KeyValue, Option<KeyValue>)>,
}

impl Script {
    fn new(checker: Box<dyn Checker>) -> Script {
        let (newest, made) = (BTreeMap::new(), BTreeMap::new());
        Script {
            checker,
            now_us: 0,
            number: 0,
            client: 1,
            asked: String::new(),
            ttl_s: 0,
            with_prev: false,
            newest,
            made,
        }
    }

    fn run(mut self, script: &str) -> Result<(), Objection> {
        let lines = script.split([';', '\n']).map(str::trim).filter(|line| !line.is_empty());
        lines.into_iter().try_for_each(|line| self.line(line))
    }

    /// Shows one line of a script to the checker.
    ///
    /// ```text
    /// made 3 a=1 -b               revision 3 becomes visible, with these rows
    /// watch 1 a to c from 2 prev  a client creates watcher 1; if the watcher exists, the client resumes it
    /// created 1 2                 watcher 1 is created, at revision 2
    /// hear 1 5 2:a 3:b            watcher 1 receives a response of revision 5 with two events: `a` at 2, `b` at 3
    /// wants 1 5                   the client requests progress while the member is at revision 5
    /// progress 1 2                watcher 1 receives a progress notification of revision 2
    /// compacted 1 2               watcher 1 is canceled, because the history before revision 2 is compacted
    /// broken 1                    the stream of watcher 1 has ended
    /// rest 3                      a member is at revision 3 at the end of the run
    /// clocks 1 500                the clock of member 1 shows 500 ms
    /// grant 7 2, granted          a client requests lease 7 with a TTL of 2 s; the lease is granted
    /// renew 1 7, renewed 1 7 2    a client sends keep-alive 1 for lease 7; the response has a TTL of 2 s
    /// revoke 7                    a client requests the revocation of lease 7
    /// left 7 12                   a client is told that lease 7 has 12 s left
    /// write 5 grant 7, commit 5   member 1 writes entry 5, which grants lease 7, to its log; member 1 commits entry 5
    /// lead 1 term:2 commit:6      member 1 leads, and has this term and commit index
    /// steady 1 2 10 8000          member 1 leads term 2 for 8000 ms, and commits an entry every 100 ms after entry 10
    /// told 3 owns lock/a 7        a client is told at revision 3 that lease 7 holds the lock; or `waits` for the lock
    /// told 3 leads elect/a K V    a client is told at revision 3 that key K leads the election, with value V
    /// fence 7 x                   the client of lease 7 requests the fenced write of `x`
    /// log 7 u2@6 put a 1          an operation of u2, identified at auth revision 6, is committed as entry 7
    /// users                       the users `root` and `u2` and the role `r0` are created, and users are turned on
    /// publish 5                   member 1 has applied entry 5, and is at revision 1
    /// ask 2 get a                 client 2 sends this operation
    /// read 2 a=1, denied          the newest operation reads this at revision 2, or lacks a right
    /// over, at 500                the run ends; the time is 500 ms
    /// ```
    fn line(&mut self, line: &str) -> Result<(), Objection> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let number = |at: usize| words[at].parse::<i64>().unwrap_or_else(|_| panic!("{line:?}: a number at {at}"));
        let unsigned = |at: usize| number(at) as u64;
        match words[0] {
            "at" => {
                self.now_us = unsigned(1) * 1_000;
                Ok(())
            }
            "made" => {
                let rows: Vec<KeyValue> = words[2..].iter().map(|word| self.row(number(1), word)).collect();
                self.see(&Seen::Made { revision: number(1), events: &rows })
            }
            "watch" => {
                let ask = WatchOp::parse("watch", &mut Words::new(&words[1..].join(" ")));
                let Ok(Some(WatchOp::Create { watcher, spec, .. })) = ask else { panic!("{line:?}: {ask:?}") };
                self.with_prev = spec.prev_kv;
                self.see(&Seen::Watch { watcher, member: 1, event: WatchEvent::Asked { from: spec.from, spec: &spec } })
            }
            "created" => self.hear(unsigned(1), WatchEvent::Created { revision: number(2) }),
            "progress" => self.hear(unsigned(1), WatchEvent::Progress { revision: number(2), asked: true }),
            "wants" => self.hear(unsigned(1), WatchEvent::Wants { newest: number(2) }),
            "compacted" => self.hear(unsigned(1), WatchEvent::Compacted { revision: number(2) }),
            "broken" => self.hear(unsigned(1), WatchEvent::Broken),
            "hear" => {
                let events: Vec<Event> = words[3..].iter().map(|word| self.event(word, self.with_prev)).collect();
                self.hear(unsigned(1), WatchEvent::Events { revision: number(2), events: &events })
            }
            "rest" => self.rest(number(1)),
            "clocks" => self.see(&Seen::Clocks(&[(unsigned(1), Instant(unsigned(2)))])),
            "grant" => {
                self.ttl_s = number(2);
                self.ask(&format!("grant {} {}", words[1], words[2]))
            }
            "granted" => {
                let answer = OpAnswer::Granted { ttl_s: self.ttl_s };
                self.answer("grant 7 2", Outcome::Answer { revision: 1, answer })
            }
            "revoke" => self.ask(&format!("revoke {}", words[1])),
            "left" => {
                let ask = format!("left {}", words[1]);
                self.ask(&ask)?;
                self.answer(&ask, Outcome::Answer { revision: 0, answer: OpAnswer::Left { ttl_s: number(2) } })
            }
            "renew" => self.see(&Seen::Renews { number: unsigned(1), lease: number(2) }),
            "renewed" => self.see(&Seen::Renewed { number: unsigned(1), lease: number(2), ttl_s: number(3) }),
            "write" => {
                let entries = vec![entry(unsigned(1), &lease_request(words[2], number(3)))];
                let persist = Persist { number: 1, snapshot: None, hard_state: Default::default(), entries };
                self.see(&Seen::Persist { member: 1, persist: &persist })
            }
            "commit" => self.see(&Seen::Committed { member: 1, entries: &[entry(unsigned(1), &Default::default())] }),
            "lead" => self.lead(unsigned(1), field(&words, "term:"), field(&words, "commit:")),
            "steady" => {
                let (member, term, from) = (unsigned(1), unsigned(2), unsigned(3));
                for step in 1..=unsigned(4) / 100 {
                    self.see(&Seen::Clocks(&[(member, Instant(step * 100))]))?;
                    self.lead(member, term, from + step)?;
                }
                Ok(())
            }
            "fence" => self.ask(&format!("fenced lock/a {} {}", words[1], words[2])),
            "told" => {
                let (answer, ask) = match words[2] {
                    "owns" => (OpAnswer::Owns, format!("await {} {}", words[3], words[4])),
                    "waits" => (OpAnswer::Waits, format!("await {} {}", words[3], words[4])),
                    _ => {
                        let leader = (words[4].to_owned(), words[5].to_owned());
                        (OpAnswer::Leads(Some(leader)), format!("observe {}", words[3]))
                    }
                };
                self.answer(&ask, Outcome::Answer { revision: number(1), answer })
            }
            "log" => {
                let (user, revision) = words[2].split_once('@').expect("user@revision");
                let revision = revision.parse().expect("an auth revision");
                let mut request = operation(&words[3..].join(" ")).request().expect("it goes through the log");
                request.header = Some(header(1, Identity { user, revision }));
                self.see(&Seen::Committed { member: 1, entries: &[entry(unsigned(1), &request)] })
            }
            "users" => {
                let changes = ["add-role r0", "add-user u2", "add-user root", "give root root", "users on"];
                (1..).zip(changes).try_for_each(|(index, change)| self.line(&format!("log {index} root@1 {change}")))
            }
            "publish" => self.publish(unsigned(1)),
            "ask" => {
                self.client = unsigned(1);
                self.ask(&words[2..].join(" "))
            }
            "read" => {
                let (key, value) = words[2].split_once('=').expect("key=value");
                let found = vec![(key.to_owned(), Some(value.to_owned()))];
                let asked = self.asked.clone();
                self.answer(&asked, Outcome::Read { revision: number(1), found, versions: vec![1] })
            }
            "denied" => {
                let asked = self.asked.clone();
                self.answer(&asked, Outcome::Refused { error: EtcdError::PermissionDenied.message().to_owned() })
            }
            "over" => self.see(&Seen::Over),
            other => panic!("{other:?} is nothing that is seen"),
        }
    }
}

impl Script {
    fn see(&mut self, seen: &Seen) -> Result<(), Objection> {
        self.checker.see(self.now_us, seen)
    }

    fn hear(&mut self, watcher: u64, event: WatchEvent) -> Result<(), Objection> {
        self.see(&Seen::Watch { watcher, member: 1, event })
    }

    fn ask(&mut self, text: &str) -> Result<(), Objection> {
        self.number += 1;
        text.clone_into(&mut self.asked);
        let operation = operation(text);
        self.see(&Seen::Asked { number: self.number, client: self.client, member: 1, operation: &operation })
    }

    /// Answers the newest operation.
    fn answer(&mut self, text: &str, outcome: Outcome) -> Result<(), Objection> {
        let (number, operation) = (self.number, operation(text));
        let client = self.client;
        self.see(&Seen::Answered { number, client, member: 1, operation: &operation, outcome: &outcome })
    }

    fn lead(&mut self, member: u64, term: u64, commit: u64) -> Result<(), Objection> {
        let status = Status { id: member, role: Role::Leader, term, commit, ..Status::default() };
        self.see(&Seen::Stepped { status: &status, voters: &[1, 2, 3] })
    }

    /// Makes a row: `a=1` is a put, `-a` a deletion. `a=2:recreated` is a put whose row wrongly says that this put
    /// created the key.
    fn row(&mut self, revision: i64, word: &str) -> KeyValue {
        let (word, is_recreated) = word.strip_suffix(":recreated").map_or((word, false), |word| (word, true));
        let (key, value) = match word.strip_prefix('-') {
            Some(key) => (key, None),
            None => word.split_once('=').map(|(key, value)| (key, Some(value))).expect("key=value or -key"),
        };
        let prev = self.newest.remove(key);
        let mut kv = KeyValue { key: key.to_owned().into(), mod_revision: revision, ..Default::default() };
        if let Some(value) = value {
            let before = prev.as_ref().filter(|_| !is_recreated);
            kv.value = value.to_owned().into();
            (kv.create_revision, kv.version) = before.map_or((revision, 1), |kv| (kv.create_revision, kv.version + 1));
            self.newest.insert(key.to_owned(), kv.clone());
        }
        self.made.insert((revision, key.to_owned()), (kv.clone(), prev));
        kv
    }

    /// Makes an event: `3:a` is the event of `a` at revision 3. `3:a:noprev` wrongly lacks the previous value, and
    /// `3:a:recreated` has a wrong create revision.
    fn event(&self, word: &str, with_prev: bool) -> Event {
        let mut parts = word.split(':');
        let revision = parts.next().and_then(|word| word.parse().ok()).expect("a revision");
        let key = parts.next().expect("a key").to_owned();
        let wrong = parts.next().unwrap_or_default();
        let (mut kv, prev) = self.made.get(&(revision, key)).cloned().expect("it was made");
        if wrong == "recreated" {
            kv.create_revision = revision;
        }
        let r#type = if kv.version == 0 { EventType::Delete } else { EventType::Put };
        let prev_kv = prev.filter(|_| with_prev && wrong != "noprev");
        Event { r#type: r#type.into(), kv: Some(kv), prev_kv }
    }

    /// Shows the checker a view of member 1 with this applied index, and without any key.
    fn publish(&mut self, index: u64) -> Result<(), Objection> {
        let mut cluster = QuietCluster::new(&Setup { members: 1, ..Setup::default() });
        cluster.boot(1).expect("a new member starts");
        let leader = cluster.elect().expect("no member stops");
        loop {
            let view = cluster.member(1).view().expect("it runs");
            if view.applied_index() >= index {
                return self.see(&Seen::Published { member: 1, view: &view });
            }
            let nothing = InternalRaftRequest { txn: Some(TxnRequest::default()), ..Default::default() };
            cluster.propose(leader, nothing).expect("it runs");
            cluster.settle();
        }
    }

    /// Shows the checker a member that is at this revision at the end of the run.
    fn rest(&mut self, revision: i64) -> Result<(), Objection> {
        let mut cluster = QuietCluster::new(&Setup { members: 1, ..Setup::default() });
        cluster.boot(1).expect("a new member starts");
        let leader = cluster.elect().expect("no member stops");
        for _ in 1..revision {
            cluster.propose(leader, put("k", "1")).expect("it runs");
            cluster.settle();
        }
        let view = cluster.member(1).view().expect("it runs");
        assert_eq!(view.rev(), revision);
        let status = Status { id: 1, ..Status::default() };
        self.see(&Seen::AtRest { status: &status, view: &view })
    }
}

fn operation(text: &str) -> Operation {
    Operation::parse(&mut Words::new(text)).unwrap_or_else(|error| panic!("{text:?}: {error}"))
}

/// A request that grants or revokes a lease.
fn lease_request(act: &str, lease: i64) -> InternalRaftRequest {
    let request = InternalRaftRequest::default();
    match act {
        "grant" => InternalRaftRequest { lease_grant: Some(LeaseGrantRequest { id: lease, ttl: 2 }), ..request },
        _ => InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: lease }), ..request },
    }
}

/// Makes an entry of term 1.
fn entry(index: u64, request: &InternalRaftRequest) -> Entry {
    let (r#type, data) = (Some(EntryType::EntryNormal as i32), Some(request.encode_to_vec().into()));
    Entry { term: Some(1), index: Some(index), r#type, data }
}

fn field(words: &[&str], name: &str) -> u64 {
    let word = words.iter().find_map(|word| word.strip_prefix(name));
    word.and_then(|word| word.parse().ok()).unwrap_or_else(|| panic!("{words:?}: {name}"))
}
