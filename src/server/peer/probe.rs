//! Probes each peer with a small GET every four seconds, to measure the round-trip time and the offset of the
//! peer's clock. The results are only logged and exported as metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lockstep_core::calendar;
use serde::Deserialize;
use tracing::warn;

use super::client::RequestError;
use super::kept::Kept;
use super::remote::Remote;
use super::{READ_TIMEOUT, Shared};
use crate::pool::beat;

/// The interval of the probes, as in etcd.
const PROBE_INTERVAL: Duration = Duration::from_secs(4);
/// The offset of a peer's clock is logged if it is larger than this.
const HIGH_DRIFT: Duration = Duration::from_secs(1);
/// The minimum time between two log lines while probes keep failing or keep finding a large offset. The first line
/// is logged at once.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Deserialize)]
struct Health {
    #[serde(rename = "OK")]
    ok: bool,
    #[serde(rename = "Now")]
    now: String,
}

/// The response to a probe.
pub(super) fn answer() -> String {
    format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", format_time(SystemTime::now()))
}

/// Probes a peer until this task is aborted, which happens when the peer is removed.
pub(super) async fn run(shared: Arc<Shared>, peer: Arc<Remote>) {
    let mut logged: Option<Instant> = None;
    let kept = Kept::default();
    loop {
        beat::sleep_about(PROBE_INTERVAL).await;
        if shared.is_paused() {
            continue;
        }
        let started = Instant::now();
        let answer = match peer.urls.pick() {
            Some(url) => kept.get(&shared.dialer, &url, "/raft/probing", READ_TIMEOUT).await,
            None => Err(RequestError::NoUrl),
        };
        let round_trip = started.elapsed();
        let health = answer.map_err(|e| e.to_string()).and_then(|(_, body)| {
            let health: Health = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
            if health.ok { Ok(health) } else { Err("the peer says that it is unhealthy".to_owned()) }
        });
        let quiet = logged.is_some_and(|at| at.elapsed() < LOG_INTERVAL);
        match health {
            Err(error) => {
                peer.counters.round_trip.store(0, Ordering::Relaxed);
                if !quiet {
                    warn!("remote-peer-id" = %peer.hex(), %error, "prober detected unhealthy status");
                    logged = Some(started);
                }
            }
            Ok(health) => {
                let micros = round_trip.as_micros().min(u64::MAX as u128 - 1) as u64;
                peer.counters.round_trip.store(micros + 1, Ordering::Relaxed);
                peer.round_trips.observe(round_trip.as_secs_f64());
                peer.probes.lock().add(round_trip);
                let drift = parse_time(&health.now).map(|now| apart(now, SystemTime::now()).saturating_sub(round_trip));
                match drift {
                    Some(drift) if drift > HIGH_DRIFT => {
                        if !quiet {
                            warn!(
                                "remote-peer-id" = %peer.hex(), "clock-drift" = ?drift, rtt = ?round_trip,
                                "prober found high clock drift"
                            );
                            logged = Some(started);
                        }
                    }
                    _ => logged = None,
                }
            }
        }
    }
}

fn apart(a: SystemTime, b: SystemTime) -> Duration {
    a.duration_since(b).unwrap_or_else(|e| e.duration())
}

/// Formats a time as Go does: in RFC 3339, in UTC, with nanoseconds.
fn format_time(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    format!("{}.{:09}Z", calendar::of_unix(since.as_secs() as i64), since.subsec_nanos())
}

/// Parses a time in Go's format, with any UTC offset and any number of decimals. Digits below a millisecond are
/// ignored.
fn parse_time(text: &str) -> Option<SystemTime> {
    let unix_ms = text.parse::<jiff::Timestamp>().ok()?.as_millisecond();
    UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms.try_into().ok()?))
}
