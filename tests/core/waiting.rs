//! What waits during a stall: reads for their index, and leases for their leader. The scripts `stalled_*` have the
//! rules of consensus.

use lockstep_core::member::driver::{Confirmed, WaitingReads};
use lockstep_core::member::lease::{Change, Effect, Keeper, Renewal, Settings};
use lockstep_core::member::raft::{ReadRequest, Role, Status};
use lockstep_core::ports::clock::Instant;

#[test]
fn a_member_that_applies_nothing_keeps_only_the_reads_that_have_not_expired() {
    let mut waiting = WaitingReads::new(5);
    for second in 0..100 {
        let reads = vec![ReadRequest { id: second, expires: Instant((second + 7) * 1_000) }];
        assert_eq!(waiting.confirmed(Instant(second * 1_000), Confirmed { reads, index: 6 + second, led: None }), None);
    }
    let served: Vec<u64> = waiting.published(104).map(|confirmed| confirmed.reads[0].id).collect();
    assert_eq!(served, [93, 94, 95, 96, 97, 98]);
    assert!(!waiting.is_empty(), "the last read waits for entry 105");
}

/// Runs a leader with a lease of 3 s. The leader has applied all that it has committed, except during `stall_ms`.
/// Returns the keeper at `until_ms`, or the time at which it proposes the revocation.
fn keep(stall_ms: std::ops::Range<u64>, until_ms: u64) -> Result<Keeper, u64> {
    let mut keeper = Keeper::new(Settings::new(1_000));
    let status = Status { term: 2, role: Role::Leader, commit: 9, applied: 9, ..Status::default() };
    keeper.observe(Instant(0), &status);
    keeper.confirmed(Instant(0), 2);
    keeper.changed(Instant(0), &[Change::Granted { id: 7, ttl_s: 3, remaining_s: 0 }]);
    for ms in (0..=until_ms).step_by(100) {
        let is_stalled = stall_ms.contains(&ms);
        keeper.observe(Instant(ms), &Status { commit: 9 + u64::from(is_stalled), ..status });
        let asks = keeper.work(Instant(ms)).contains(&Effect::Confirm { term: 2 });
        if asks && !is_stalled && !keeper.confirmed(Instant(ms), 2).is_empty() {
            return Err(ms);
        }
    }
    Ok(keeper)
}

#[test]
fn a_lease_does_not_age_while_its_leader_applies_nothing() {
    // The first half election timeout of a stall still counts.
    for (stall_ms, revoked_ms) in [(0..0, 3_000), (1_000..1_400, 3_000), (1_000..21_000, 22_500)] {
        assert_eq!(keep(stall_ms.clone(), 60_000).err(), Some(revoked_ms), "{stall_ms:?}");
    }
    let mut keeper = keep(1_000..21_000, 21_000).expect("the lease lives");
    assert_eq!(keeper.renew(Instant(21_000), 7, 2), Renewal::Renewed { ttl_s: 3 });
}
