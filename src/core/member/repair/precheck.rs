//! The check before a member is removed, or gives up its files: for rejoining, `member replace` and `member retain`.
//!
//! A removal cannot be undone, so everything that could stop a later step is checked before the first one.

/// The state of a voter that stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Sound,
    /// It runs, but the caller cannot examine its data.
    Runs,
    /// It cannot read all of its data.
    Damaged,
    /// The alarm CORRUPT names it.
    Corrupt,
    /// Its disk is full.
    Full,
    /// It does not answer, has no leader, or has only just connected.
    Absent,
}

/// The learner that follows the removal.
#[derive(Clone, Copy, Debug)]
pub struct Addition {
    /// How many other learners stay.
    pub learners: u64,
    pub max_learners: u64,
    pub store_bytes: u64,
    /// The disk space that the learner has for a store, if that is known.
    pub free_bytes: Option<u64>,
}

/// `voters` are those that stay, by name. The error says why the change must not begin.
pub fn check(voters: &[(String, Condition)], addition: Option<Addition>) -> Result<(), String> {
    let named = |wanted| Vec::from_iter(voters.iter().filter(|(_, is)| *is == wanted).map(|(name, _)| &name[..]));
    let (all, absent) = (voters.len(), named(Condition::Absent));
    // etcd's check of an addition counts the new member as a voter that is down.
    let running = all - absent.len();
    if running <= (all + usize::from(addition.is_some() && all > 1)) / 2 {
        return Err(format!(
            "only {running} of the {all} voters that stay are ready: start {} first, or wait",
            absent.join(", ")
        ));
    }
    if let Some(name) = named(Condition::Corrupt).first() {
        return Err(format!("{name} is reported as corrupt, and could pass its data on"));
    }
    if let Some(name) = named(Condition::Full).first().filter(|_| running - named(Condition::Full).len() <= all / 2) {
        return Err(format!("the disk of {name} is full, so the voters that stay could not commit: free space there"));
    }
    // A new member needs one sound source, and may be what lets a damaged voter restart for its repair.
    let (sound, needed) = (named(Condition::Sound).len(), if addition.is_some() { 1 } else { all / 2 + 1 });
    if sound < needed && !mutation!(DamagedMembersSuffice) {
        let damaged = named(Condition::Damaged).join(", ");
        return Err(format!("the data of {damaged} is damaged, so too few voters with sound data would stay"));
    }
    let Some(Addition { learners, max_learners, store_bytes, free_bytes }) = addition else { return Ok(()) };
    if learners >= max_learners && !mutation!(RemovalBeforeLearnerCheck) {
        return Err(format!(
            "the new member begins as a learner, but --max-learners ({max_learners}) is reached: raise it, or promote \
             or remove a learner first"
        ));
    }
    match free_bytes {
        Some(free_bytes) if free_bytes < store_bytes => Err(format!(
            "the disk of the new member lacks {} MiB for the store: free space there, or enlarge it",
            (store_bytes - free_bytes).div_ceil(1 << 20)
        )),
        _ => Ok(()),
    }
}
