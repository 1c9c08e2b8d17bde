//! Beside the clients that choose their members, each machine has one that stays. It puts keys that are used once,
//! reads and watches them, and abandons leases. Its answers tell the ledger which writes were promised, and who serves.

use lockstep_core::mvcc::read::Read;
use lockstep_core::sometimes;

use super::Scene;
use super::ledger::{KEY_PREFIX, KEYS_END, writes_in};
use crate::history::{Operation, Outcome};
use crate::ops::user::LOCAL_CLIENTS;
use crate::ops::{LeaseOp, WatchOp, WatchSpec};
use crate::random::{Purpose, Random};
use crate::world::Simulation;
use crate::world::events::What;
use crate::world::site::Failure;

/// A client asks once in so many ticks of its member.
const REQUEST_TICKS: u64 = 7;
/// One of so many writes has the [`large_value`].
const WRITES_A_LARGE_VALUE: u64 = 7;
const WRITES_A_LEASE: u64 = 5;

impl Simulation {
    /// At each tick of this machine.
    pub(in crate::world) fn ask_locally(&mut self, at: u64) -> Option<()> {
        let (fleet, client) = (self.fleet.as_mut()?, LOCAL_CLIENTS + at);
        if self.site.clients_rest() {
            self.watches.readers_hurry(&mut self.site);
            return None;
        }
        fleet.at(&mut self.site).resume_checkers(at, |member| self.clients.wait_at(member));
        let is_due = fleet.hosts[&at].process.ticks % REQUEST_TICKS == 1;
        (is_due && self.clients.is_idle(client) && self.site.endpoints().contains(&at)).then_some(())?;
        let mut scene = fleet.at(&mut self.site);
        scene.ledger.sent += 1;
        let number = scene.ledger.sent;
        scene.host(at).client.asked = (scene.now, scene.ledger.acknowledged);
        let (key, watcher) = (format!("{KEY_PREFIX}{number}"), 2 * LOCAL_CLIENTS + at);
        let spec = WatchSpec { key: KEY_PREFIX.to_owned(), end: Some(KEYS_END.to_owned()), ..WatchSpec::default() };
        let watch = match self.watches.has_stream(watcher) {
            None => Some(WatchOp::Create { watcher, spec, beside: None, slow_us: 0 }),
            Some(has_stream) => (!has_stream).then_some(WatchOp::Resume { watcher }),
        };
        let value = if number.is_multiple_of(WRITES_A_LARGE_VALUE) { large_value() } else { format!("w{number}") };
        let requests = [Operation::Put { key: key.clone(), value }, Operation::Get { key, serializable: false }];
        let lease = (LOCAL_CLIENTS + number) as i64;
        let attach = LeaseOp::Attach { key: format!("held{lease}"), value: format!("h{number}"), lease };
        let leases =
            [LeaseOp::Grant { lease, ttl_s: 4 }, attach].into_iter().filter(|_| number.is_multiple_of(WRITES_A_LEASE));
        for operation in watch.map(Operation::Watch).into_iter().chain(requests).chain(leases.map(Operation::Lease)) {
            self.site.script(self.site.now_us, What::Play { client, member: at, operation });
        }
        Some(())
    }

    /// After each event. Returns the first objection of the ledger that no limit excuses.
    pub(in crate::world) fn judge_fleet(&mut self) -> Result<(), Failure> {
        let Some(fleet) = &mut self.fleet else { return Ok(()) };
        for (at, operation, outcome) in self.clients.local_answers.drain(..) {
            fleet.at(&mut self.site).hear_answer(at, &operation, &outcome);
        }
        fleet.ledger.verdict(&mut self.site)
    }
}

impl Scene<'_> {
    fn hear_answer(&mut self, at: u64, operation: &Operation, outcome: &Outcome) -> Option<()> {
        let (view, (sent, after)) = (self.running(at)?.view(), self.hosts[&at].client.asked);
        match (operation, outcome) {
            (Operation::Put { key, .. }, Outcome::Done { .. }) => {
                let (number, shown) = (key.strip_prefix(KEY_PREFIX)?.parse().ok()?, writes_in(&view));
                sometimes!(self.site.history_of(at) > Some(0), "judged: fleet's new history has the usual checkers");
                self.ledger.unjudged.extend(self.site.history_of(at).is_none().then_some(self.now));
                self.say(at, format_args!("acknowledges write {number}, and has {}", shown.len()));
                self.host(at).client.served[0] = Some(self.now);
                self.judge(at, |ledger, truth| ledger.acknowledges(truth, (number, after), &shown, view.rev()));
                self.end_amnesia(at)
            }
            (_, Outcome::Read { .. }) => {
                self.host(at).client.served[1] = Some(self.now);
                self.check_replica(at, sent)
            }
            _ => None,
        }
    }
}

/// It is stored apart from its row, and does not compress.
pub(super) fn large_value() -> String {
    let mut random = Random::new(0, Purpose::Workload);
    (0..1_000).map(|_| char::from(random.between(b'!'.into(), b'~'.into()) as u8)).collect()
}
