//! Takes what the stages of the member report, and passes it to the parts of the node.

use std::sync::Arc;
use std::time::Duration;

use lockstep_core::member::apply::Change;
use lockstep_core::member::driver::{Confirmed, ConsensusStage, Notice};
use lockstep_core::member::raft::Yielded;
use lockstep_core::mvcc::View;
use tracing::warn;

use super::Node;
use super::registry::Granted;

impl Node {
    /// Watchers get new changes with the replies of the same step, or at [`Node::end_step_of_apply`].
    pub(crate) fn tell(&self, notice: Notice) {
        match notice {
            Notice::Reads(confirmed) => self.read_ready(confirmed),
            Notice::Leases(changes) => {
                self.telemetry.metrics.leases_changed(&changes);
                self.leases.changed(self.now(), &changes);
            }
            Notice::Publish { view, changes } => {
                self.telemetry.metrics.applied(&changes);
                self.publish(view, changes);
            }
            Notice::Membership(membership) => self.cluster.set_membership(membership),
            Notice::Alarms(alarms) => self.space.set_alarms(alarms),
            Notice::Auth(auth) => self.set_auth(auth),
            Notice::LoggedOut(Some(user)) => self.users.tokens.forget(&user),
            Notice::LoggedOut(None) => self.users.tokens.clear(),
            // Without a prefix, the member that the user has logged in at signs a token.
            Notice::LoggedIn { prefix, .. } if prefix.is_empty() => {}
            Notice::LoggedIn { user, prefix, index } => drop(self.users.tokens.assign(&user, &prefix, index, 0, None)),
            Notice::Tenants(tenants) => self.fairness.set_tenants(tenants),
            Notice::NoSpace => self.ask_for_alarm(),
            Notice::V2(news) => self.v2_changed(news),
            Notice::Replies(replies) => self.registries.replies(replies),
            Notice::Yielded(Yielded { to, reason }) => {
                warn!("transferee-member-id" = %format_args!("{to:x}"), %reason, "giving up the leadership");
            }
            Notice::Installed(index) => {
                self.registries.skipped_entries();
                self.telemetry.metrics.snapshot_applying.set(0);
                tracing::info!("applied-index" = index, "applied snapshot of the leader");
            }
        }
    }

    pub(crate) fn end_step_of_apply(&self) {
        self.registries.wake();
    }

    pub(crate) fn end_step_of_consensus(&self, stage: &ConsensusStage) {
        self.cluster.set_status(stage.consensus().status(), stage.recent_leader());
    }

    /// Takes the member's standing and the progress of all members: at each tick, and after a change of the members.
    pub(crate) fn take_progress(&self, stage: &ConsensusStage, tick: Duration) {
        let consensus = stage.consensus();
        self.cluster.set_followers(consensus.progress(), consensus.damaged_followers(), stage.commits_directly());
        self.cluster.set_standing(consensus.standing());
        self.update_diversion();
        let [tick_ms, unnoticed_ms] = [tick, self.request_timeout].map(|time| time.as_millis() as u64);
        self.views.doubts().tick(self.views.read_clocks().now, consensus.status(), tick_ms, unnoticed_ms);
    }

    /// Looks at all deadlines, and wakes the tasks that have work.
    pub(crate) fn tick(&self) {
        self.registries.expire();
        self.fairness.tick(self.now());
        self.tick_leases();
        self.views.watching().iter().for_each(|watching| watching.wake_for_tick(self));
    }

    fn publish(&self, view: Arc<View>, changes: Arc<[Change]>) {
        let (ready, woken) = self.views.publish(&view, &changes);
        woken.for_each(|watching| self.registries.deliver_later(watching));
        for Confirmed { reads, led, .. } in ready {
            self.registries.give_view(reads, Granted { view: view.clone(), led });
        }
    }

    /// Serves these reads from the first view that has applied their read index.
    fn read_ready(&self, confirmed: Confirmed) {
        if let Some((Confirmed { reads, led, .. }, view)) = self.views.confirmed(self.now(), confirmed) {
            self.registries.give_view(reads, Granted { view, led });
        }
    }
}
