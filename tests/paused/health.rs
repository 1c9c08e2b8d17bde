//! How long a health check waits for a read.

use std::sync::Arc;

use lockstep_core::member::raft::Lag;
use lockstep_server::http::{AlarmType, Answer, Health, router};

use crate::util::clock::{HOUR_MS, at, ms, now_ms, paused};
use crate::util::server::{Server, closed};

struct SlowMember {
    answers_at_ms: u64,
    lags_from_ms: u64,
}

impl Health for SlowMember {
    fn has_leader(&self) -> bool {
        true
    }
    fn alarms(&self) -> Vec<(u64, AlarmType)> {
        Vec::new()
    }
    fn is_learner(&self) -> bool {
        false
    }
    fn cluster_version(&self) -> Option<String> {
        None
    }
    fn storage_version(&self) -> Option<String> {
        None
    }
    fn full_disk(&self) -> Option<String> {
        None
    }
    fn lag(&self) -> Option<Lag> {
        (now_ms() >= self.lags_from_ms).then_some(Lag::Log)
    }
    fn serializable_read(&self) -> Answer<'_> {
        Box::pin(async { Ok(()) })
    }
    fn linearizable_read(&self) -> Answer<'_> {
        Box::pin(async {
            at(self.answers_at_ms).await;
            Ok(())
        })
    }
}

#[test]
fn a_check_fails_at_the_time_limit_of_requests_or_when_the_member_lags() {
    for (answers_at_ms, lags_from_ms, end) in
        [(6_999, HOUR_MS, (6_999, Some(200))), (7_001, HOUR_MS, (7_000, Some(503))), (6_999, 250, (300, Some(503)))]
    {
        for path in ["/health", "/readyz"] {
            paused(async {
                let server = Server::start(router(Arc::new(SlowMember { answers_at_ms, lags_from_ms }), ms(7_000)));
                assert_eq!(closed(server.get(path).await).await, end, "{path}");
            });
        }
    }
}
