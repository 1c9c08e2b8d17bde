//! Compares the bucket, and what the archivers report, with the cluster's history.

use lockstep_core::marks;
use lockstep_core::member::archive::catalog::{self, Contents, Target};
use lockstep_core::member::archive::{Settings, format};
use lockstep_core::ports::bucket::{Bucket, Error};
use lockstep_sim::random::Random;

use super::surroundings::restore;
use super::{Archive, Harmed, Member, SURVEY_MS, TICK_MS};

impl Archive {
    /// The archive has caught up, and all members know that.
    pub(super) fn check_calm(&self, random: &mut Random) {
        let (unix_ms, due) = self.times[self.times.len() - (2 * SURVEY_MS / TICK_MS) as usize];
        let state = |member: &Member| member.archiver.state(self.unix_ms, &member.moments);
        for member in &self.members {
            let (state, vouched) = (state(member), member.archiver.vouches_for());
            assert!(state.error.is_none() && state.lag_ms <= Some(SURVEY_MS), "{state:?}");
            assert!(vouched == state.restorable && vouched.is_some_and(|end| end.index > due), "{state:?}, {due}");
        }
        let contents = Contents::read(&self.bucket, self.timeline()).expect("the contents");
        let plan = contents.plan(&self.bucket, Target::Newest).expect("a plan").expect("a snapshot");
        let newest = *plan.snapshots.last().expect("a snapshot");
        assert!(restore(&self.bucket, &plan, newest, &self.history).expect("the newest chain") > due);
        let Settings { snapshot_interval_ms, retention_ms, .. } = self.settings;
        if !self.has_jumped && self.harmed.is_empty() {
            assert!(self.restore(&contents, Target::Time { unix_ms }, random).is_some(), "a calm time is refused");
            assert!(self.age_ms(&newest) <= snapshot_interval_ms + 2 * SURVEY_MS, "no snapshot after {newest:?}");
            let second = plan.snapshots.get(1).filter(|_| retention_ms > 0);
            assert!(second.is_none_or(|second| self.age_ms(second) <= retention_ms + 2 * SURVEY_MS), "not pruned");
        }
    }

    /// The snapshot that stays is old enough, and was intact when it became so.
    pub(super) fn check_retention(&self, member: &Member) {
        let number = member.archiver.state(0, &member.moments).timeline.expect("a timeline");
        let all = catalog::snapshots(&self.bucket, number).expect("a listing");
        let retention_ms = self.settings.retention_ms;
        assert!(retention_ms > 0);
        if self.harmed.iter().any(|harmed| harmed.name.starts_with(&format::snapshots_folder(number))) {
            return;
        }
        let kept = all.first().expect("the newest snapshot stays");
        let old_for_ms = self.age_ms(kept).checked_sub(retention_ms).expect("the oldest snapshot is too young");
        let needed = all.iter().map(|snapshot| format::log_name(number, snapshot.log_from)).min();
        let oldest = self.bucket.list(&format::log_folder(number), "", 1).expect("a listing").pop();
        assert!(oldest.as_ref().is_none_or(|oldest| Some(&oldest.name) >= needed.as_ref()), "{oldest:?} has expired");
        let Ok(Contents { timeline, .. }) = Contents::read(&self.bucket, number) else { return };
        let plan = catalog::Plan { timeline, snapshots: Vec::new(), last_index: 0, revision: None };
        if let Err(Error::Missing(name) | Error::Damaged { name, .. }) =
            restore(&self.bucket, &plan, *kept, &self.history)
        {
            let was_visible = |harmed: &Harmed| harmed.name == name && harmed.at_ms + old_for_ms <= self.now_ms;
            assert!(!self.harmed.iter().any(was_visible), "a snapshot without {name} has become the oldest");
        }
    }

    pub(super) fn audit(&mut self, random: &mut Random) {
        let mut restorable = 0;
        for number in catalog::timelines(&self.bucket).expect("a listing") {
            let Some(contents) = self.unless_harmed(0, Contents::read(&self.bucket, number)) else { continue };
            for stretch in &contents.stretches {
                restorable = restorable.max(stretch.last_index);
                let (from, to) = (stretch.from(), stretch.to);
                assert_eq!(to.revision, self.revision(to.index));
                for index in [stretch.last_index, random.between(from.index, stretch.last_index)] {
                    assert!(self.restore(&contents, Target::Index(index), random).is_none_or(|found| found == index));
                }
                let revision = random.between(from.revision as u64, to.revision as u64) as i64;
                if let Some(index) = self.restore(&contents, Target::Revision(revision), random) {
                    marks::hit("revision restored");
                    let is_start = contents.stretches.iter().any(|stretch| stretch.from().index == index);
                    assert!(self.revision(index) == revision && (is_start || self.revision(index - 1) < revision));
                }
                // A clock may show an archived time again, and only the next entry tells the archive.
                let indexes = from.index..to.index + u64::from(!self.has_jumped);
                let times = Vec::from_iter(self.times.iter().filter(|(_, at)| indexes.contains(at)));
                (0..times.len().min(6)).for_each(|_| self.check_time(&contents, random.pick(&times).0, random));
            }
            for target in [Target::Index(self.last() + 1), Target::Revision(self.store.revision() + 1)] {
                assert_eq!(contents.plan(&self.bucket, target), Ok(None));
            }
        }
        let claims = self.members.iter().filter_map(|member| Some(member.archiver.vouches_for()?.index));
        let promised = claims.fold(std::mem::replace(&mut self.restorable, restorable), u64::max);
        assert!(promised <= restorable || !self.harmed.is_empty(), "it ends at {restorable}, not at {promised}");
    }

    fn check_time(&self, contents: &Contents, unix_ms: u64, random: &mut Random) {
        let Some(index) = self.restore(contents, Target::Time { unix_ms }, random) else { return };
        marks::hit("time restored");
        let then = Vec::from_iter(self.times.iter().filter(|(at_ms, _)| *at_ms == unix_ms).map(|(_, index)| *index));
        let is_right = then.iter().any(|then| self.revision(*then) == self.revision(index));
        assert!(is_right, "the time {unix_ms} restores entry {index}, but the cluster was at {then:?}");
        // A later leader may not have seen the clock's step, and a gap may hide it.
        if let ([stretch], 1) = (&contents.stretches[..], self.term)
            && self.harmed.is_empty()
        {
            let mut archived = then.iter().filter(|at| (stretch.from().index..stretch.to.index).contains(at));
            assert!(archived.all(|at| self.revision(*at) == self.revision(index)), "{unix_ms} was at {then:?}");
        }
    }

    /// Returns the index that was reached. `None` for a refused time, and for a chain that may be broken.
    fn restore(&self, contents: &Contents, target: Target, random: &mut Random) -> Option<u64> {
        let Some(plan) = self.unless_harmed(0, contents.plan(&self.bucket, target))? else {
            assert!(matches!(target, Target::Time { .. }), "{target:?} is refused");
            marks::hit("time refused");
            return None;
        };
        let snapshot = *random.pick(&plan.snapshots);
        match restore(&self.bucket, &plan, snapshot, &self.history) {
            Err(_) if self.bucket.objects.is_overtaken(&snapshot.name(plan.timeline.number)) => None,
            restored => self.unless_harmed(snapshot.log_from - 1, restored),
        }
    }

    /// Objects may be missing or damaged only in a chain that began before a harm.
    fn unless_harmed<T>(&self, since: u64, result: Result<T, Error>) -> Option<T> {
        match result {
            Err(error) if error.is_damage() && self.harmed.iter().any(|harmed| since <= harmed.index) => None,
            result => Some(result.expect("an unharmed chain")),
        }
    }
}
