//! What consensus adds to Raft, on scripted clusters. The swarm's checkers judge Raft itself.
//!
//! * `Pair`: whatever is lost while one of two voters is removed, the last voter leads alone in the end.
//! * `Leaders`: after any disturbance, a write costs the least number of messages, a detour carries only bursts, the
//!   successor of a leader has the longest log, and all members get all writes.

use lockstep_core::Mutation;
use lockstep_sim::check::Jury;
use lockstep_sim::knobs::Knobs;
use lockstep_sim::random::Random;

use crate::scripted_cluster::ScriptedCluster;
use crate::search::{self, Component, Operation, reached};

const CHECKERS: &[&str] = &["election-safety", "log-matching", "leader-completeness", "state-machine-safety"];
const REPLICA: u64 = 4;
/// Two elections, with their longest timeouts.
const SETTLES_TICKS: u64 = 45;

struct Script(ScriptedCluster);

/// Member 1 is removed.
struct Pair {
    script: Script,
    is_removed: bool,
}

/// Three voters and a replica.
struct Leaders {
    script: Script,
    writes: u64,
    is_settled: bool,
}

impl Script {
    fn new(members: u64, random: &mut Random) -> Script {
        let jury = Jury::of(&Knobs::plain(members, 0), CHECKERS);
        let (mut script, seed) = (Script(ScriptedCluster::new(Some(jury))), random.below(1_000));
        script.run(&format!("cluster {members} seed={seed}; campaign {}; run 2", random.between(1, members)));
        script
    }

    /// Semicolons separate the commands.
    fn run(&mut self, commands: &str) -> String {
        let said = String::from_iter(commands.split("; ").map(|it| self.0.run(it).expect("a valid command")));
        note!("  {commands}\n{said}");
        said
    }

    fn leader(&mut self) -> u64 {
        let status = self.run("status");
        status.lines().find(|line| line.contains("StateLeader")).expect("a leader")[..1].parse().expect("an ID")
    }
}

impl Component for Pair {
    const NAME: &str = "consensus::pair";
    const FIXED_SEEDS: u64 = 100;
    const MOST_STEPS: u64 = 50;
    const OPERATIONS: &[Operation<Pair>] = &[
        ("work", 12, |pair, random| pair.at_any("stabilize A", random)),
        ("remove", 3, |pair, random| pair.at_any("remove A 1", random)),
        ("deliver", 3, |pair, random| pair.at_any("deliver B->A", random)),
        ("lose messages", 1, |pair, random| pair.at_any("drop A->B", random)),
        // A leader with a slow log is exempt.
        ("tick", 2, |pair, random| pair.at_any("stabilize A; tick A; stabilize A", random)),
        ("crash", 1, |pair, random| pair.at_any("crash A lose; restart A", random)),
    ];
    const DEEP_STATES: &[&str] = &["partner stopped"];
    const MUTANTS: &[Mutation] = &[Mutation::LeaderLeavesAtOnce];

    fn new(random: &mut Random) -> Pair {
        Pair { script: Script::new(2, random), is_removed: false }
    }

    fn finish(&mut self, _: &mut Random) {
        for _ in 0..20 * SETTLES_TICKS {
            if self.script.run("status 2").contains("StateLeader") && self.is_removed {
                break;
            }
            self.script.run("run 1");
            if !self.stop_partner() && self.script.run("status").contains("StateLeader") {
                self.script.run("remove 2 1");
            }
        }
        assert!(self.is_removed && self.script.run("put 2 k v; run 2").contains("put rev:2"), "it does not serve");
    }
}

impl Pair {
    fn at_any(&mut self, commands: &str, random: &mut Random) {
        let [one, other] = if self.is_removed || random.permille(500) { ["2", "1"] } else { ["1", "2"] };
        self.script.run(&commands.replace('A', one).replace('B', other));
        if self.stop_partner() {
            reached("partner stopped");
        }
    }

    /// Once either has applied the removal, the partner stops for good, and its last messages are lost.
    fn stop_partner(&mut self) -> bool {
        if !self.is_removed && self.script.run("members").contains(": 2\n") {
            self.script.run("drop 1->2; crash 1 lose");
            self.is_removed = true;
        }
        self.is_removed
    }
}

impl Component for Leaders {
    const NAME: &str = "consensus::leaders";
    const FIXED_SEEDS: u64 = 30;
    const MOST_STEPS: u64 = 16;
    const OPERATIONS: &[Operation<Leaders>] = &[
        ("disturb", 4, Leaders::disturb),
        ("count messages", 2, Leaders::count_messages),
        ("hand over", 1, Leaders::hand_over),
        ("write through a detour", 1, Leaders::write_through_detour),
    ];
    const DEEP_STATES: &[&str] = &["messages counted", "successor judged", "burst judged"];
    const MUTANTS: &[Mutation] = &[Mutation::RelayOverloadsLink];

    fn new(random: &mut Random) -> Leaders {
        let mut script = Script::new(3, random);
        script.run(&format!("learner 1 {REPLICA}; run 2; join {REPLICA} replica; run 3"));
        Leaders { script, writes: 0, is_settled: false }
    }

    fn finish(&mut self, _: &mut Random) {
        let leader = self.settle();
        self.write(leader, "stabilize");
        self.demand_write(1..=REPLICA);
    }
}

impl Leaders {
    fn disturb(&mut self, random: &mut Random) {
        self.is_settled = false;
        for _ in 0..random.between(1, 8) {
            let one = random.between(1, REPLICA);
            let other = (one + random.below(REPLICA - 1)) % REPLICA + 1;
            let commands = random.pick(&[
                "put A other 1; stabilize A B",
                "put A other 1; stabilize A; drop A->B; stabilize",
                "put A other 1; stabilize A B; drop B->A; stabilize",
                "tick A 3",
                // A successor that does not lead for a tick counts as failed.
                "transfer A any; stabilize; run 1",
                "crash A lose; restart A",
            ]);
            self.script.run(&commands.replace('A', &one.to_string()).replace('B', &other.to_string()));
        }
    }

    /// A voter gets the entry and the commit index, and answers the first. A replica gets both in one message, and
    /// answers at most the first append of a tick.
    fn count_messages(&mut self, random: &mut Random) {
        let (leader, writes) = (self.settle(), random.between(1, 3) as usize);
        // A voter also answers a commit index that overtakes its fsync.
        let order = format!("stabilize {} {}; stabilize", leader % 3 + 1, (leader + 1) % 3 + 1);
        let said = String::from_iter((0..writes).map(|_| self.write(leader, &order)));
        for id in (1..=REPLICA).filter(|id| *id != leader) {
            let appends = said.matches(&format!("{leader}->{id} MsgApp ")).count();
            let responses = said.matches(&format!("{id}->{leader} MsgAppResp ")).count();
            match id {
                REPLICA => assert!(appends == writes && responses <= 1, "{appends} and {responses} at the replica"),
                _ => assert_eq!((appends, responses), (2 * writes, writes), "member {id}"),
            }
        }
        self.demand_write(1..=REPLICA);
        self.script.run("run 3");
        reached("messages counted");
    }

    fn hand_over(&mut self, random: &mut Random) {
        let leader = self.settle();
        let longest = follower(leader, random);
        self.write(leader, &format!("stabilize {leader} {longest}"));
        self.script.run(&format!("transfer {leader} any; stabilize; run 1"));
        assert_eq!(self.script.leader(), longest);
        self.is_settled = false;
        reached("successor judged");
    }

    /// The first burst has at most 64 KiB, and the entry that crosses that limit.
    fn write_through_detour(&mut self, random: &mut Random) {
        let leader = self.settle();
        let far = follower(leader, random);
        self.script.run(&format!("detour {leader} {far}; run 12; hold {far}->{leader}"));
        let said =
            String::from_iter((0..6).map(|_| self.script.run(&format!("put {leader} large x*20000; stabilize"))));
        let sent = said.lines().filter(|line| line.starts_with(&format!("{leader}->{far} MsgApp ")));
        let entries: usize = sent.map(|line| line.matches("put large").count()).sum();
        assert!((1..=4).contains(&entries), "{entries} entries are in flight");
        assert_eq!(said.matches(" put rev:").count(), 6, "the quorum waits for the detour");
        self.write(leader, &format!("release {far}->{leader}; run 20"));
        self.demand_write([far]);
        self.script.run(&format!("detour {leader}"));
        self.is_settled = false;
        reached("burst judged");
    }

    /// Returns the leader.
    fn settle(&mut self) -> u64 {
        if !std::mem::replace(&mut self.is_settled, true) {
            self.script.run(&format!("run {SETTLES_TICKS}"));
        }
        self.script.leader()
    }

    fn write(&mut self, at: u64, then: &str) -> String {
        self.writes += 1;
        self.script.run(&format!("put {at} k {}; {then}", self.writes))
    }

    fn demand_write(&mut self, members: impl IntoIterator<Item = u64>) {
        for id in members {
            let said = self.script.run(&format!("get {id} k"));
            assert!(said.ends_with(&format!(" k={}\n", self.writes)), "{said}");
        }
    }
}

fn follower(leader: u64, random: &mut Random) -> u64 {
    (leader + random.below(2)) % 3 + 1
}

mod pair {
    use super::{Pair, search};

    #[test]
    fn equals_its_model() {
        search::equals_its_model::<Pair>();
    }

    #[test]
    fn finds_its_mutants() {
        search::finds_its_mutants::<Pair>();
    }
}

mod leaders {
    use super::{Leaders, search};

    #[test]
    fn equals_its_model() {
        search::equals_its_model::<Leaders>();
    }

    #[test]
    fn finds_its_mutants() {
        search::finds_its_mutants::<Leaders>();
    }
}
