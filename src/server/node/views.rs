//! The views of the store, and all that follows their publication: waiting reads, watch streams, and what is
//! remembered about past revisions. Outside of `node`, a view needs a [`Clearance`](super::Clearance).

use std::sync::Arc;

use lockstep_core::member::apply::Change;
use lockstep_core::member::doubts::{Doubts, Reading};
use lockstep_core::member::driver::Confirmed;
use lockstep_core::member::jobs::hashes::CompactionHashes;
use lockstep_core::member::moments::{Moment, Moments};
use lockstep_core::member::watch::Feed;
use lockstep_core::mvcc::View;
use lockstep_core::mvcc::read::Read;
use lockstep_core::ports::clock::Clock;
use lockstep_core::ports::clock::Instant;
use parking_lot::{Mutex, MutexGuard};

use super::attachments::Attachments;
use super::published::Published;
use super::threads::RealClock;
use super::watching::Watching;
use crate::environment;

pub(crate) struct Views {
    published: Published<View>,
    feed: Arc<Feed>,
    /// One for each lane of the feed.
    watching: Vec<Arc<Watching>>,
    attachments: Attachments,
    moments: Mutex<Moments>,
    doubts: Mutex<Doubts>,
    /// The zero of their monotonic clock.
    clock: RealClock,
    compaction_hashes: CompactionHashes,
}

impl Views {
    pub(crate) fn new(view: Arc<View>, feed: Arc<Feed>, watching: Vec<Arc<Watching>>) -> Views {
        let applied = view.applied_index();
        Views {
            published: Published::new(view, applied),
            feed,
            watching,
            attachments: Attachments::default(),
            moments: Mutex::default(),
            doubts: Mutex::new(Doubts::new(Reading { unix_ms: unix_ms(), now: Instant(0) })),
            clock: RealClock::start(),
            compaction_hashes: CompactionHashes::default(),
        }
    }

    /// The watch streams: one [`Watching`] for each thread that serves clients.
    pub(crate) fn watching(&self) -> &[Arc<Watching>] {
        &self.watching
    }

    /// When recent revisions were published. No view is published while the guard exists.
    pub(crate) fn moments(&self) -> MutexGuard<'_, Moments> {
        self.moments.lock()
    }

    /// A caller that also needs the moments locks those first.
    pub(crate) fn doubts(&self) -> MutexGuard<'_, Doubts> {
        self.doubts.lock()
    }

    pub(crate) fn read_clocks(&self) -> Reading {
        Reading { unix_ms: unix_ms(), now: self.clock.now() }
    }

    pub(crate) fn compaction_hashes(&self) -> &CompactionHashes {
        &self.compaction_hashes
    }

    /// The number of views in memory: the newest one, and the older ones that readers still hold.
    pub(crate) fn open_views(&self) -> usize {
        self.published.open_views()
    }

    pub(super) fn newest(&self) -> Arc<View> {
        self.published.view()
    }

    /// Reads something small from the newest view.
    pub(super) fn peek<T>(&self, read: impl FnOnce(&View) -> T) -> T {
        self.published.peek(read)
    }

    /// A number that is different if a key was attached to this lease since the last call.
    pub(super) fn attachments_of(&self, lease: i64) -> u64 {
        self.attachments.count(lease)
    }

    /// Returns the reads with a view that is new enough for them, or keeps them for [`Views::publish`].
    pub(super) fn confirmed(&self, now: Instant, reads: Confirmed) -> Option<(Confirmed, Arc<View>)> {
        self.published.confirmed(now, reads)
    }

    /// Makes `view` the newest one, and returns the reads that have waited for it and the threads to wake for it.
    pub(super) fn publish(
        &self,
        view: &Arc<View>,
        changes: &Arc<[Change]>,
    ) -> (impl Iterator<Item = Confirmed>, impl Iterator<Item = &Arc<Watching>>) {
        self.moments.lock().record(Moment {
            index: view.applied_index(),
            revision: view.rev(),
            unix_ms: self.doubts().date(view.applied_index(), || self.read_clocks()),
        });
        self.attachments.follow(changes);
        let ready = self.published.publish(view.clone(), view.applied_index(), move |before| {
            // A snapshot was installed.
            if changes.is_empty() && before.rev() != view.rev() {
                self.attachments.replace();
            }
        });
        (ready, self.feed.publish(view, changes).map(|lane| &self.watching[lane]))
    }

    /// Ends all watch streams and waiting reads.
    pub(super) fn stop(&self) {
        self.watching.iter().for_each(|watching| watching.stop());
        self.published.drop_reads();
    }
}

fn unix_ms() -> u64 {
    environment::unix_ns() as u64 / 1_000_000
}
