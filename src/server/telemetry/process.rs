//! The telemetry of a member or proxy that has the process to itself. Embedded members use nothing of it.
//!
//! These statics serve code that cannot be given a member's telemetry: the process's log, and its exit.

use std::sync::{Arc, LazyLock, OnceLock, Weak};

use parking_lot::Mutex;

use super::Telemetry;
use super::metrics::Metrics;
use super::traces::{Exporter, Settings, Tracer};

/// The metrics of the program's own member or proxy.
pub static METRICS: LazyLock<Arc<Metrics>> = LazyLock::new(|| Arc::new(Metrics::new()));
static TRACER: OnceLock<Arc<Tracer>> = OnceLock::new();
/// Any thread may end the process, and must first flush this audit log.
static FLUSHED_AT_EXIT: Mutex<Weak<Telemetry>> = Mutex::new(Weak::new());

/// Begins to record spans. Must be called only once in a process.
pub(crate) fn start_tracing(settings: &Settings) -> Result<Exporter, String> {
    let (tracer, exporter) = Tracer::start(settings, METRICS.clone())?;
    let _ = TRACER.set(tracer);
    Ok(exporter)
}

pub(crate) fn tracer() -> Option<&'static Arc<Tracer>> {
    TRACER.get()
}

pub(crate) fn flush_at_exit(telemetry: &Arc<Telemetry>) {
    *FLUSHED_AT_EXIT.lock() = Arc::downgrade(telemetry);
}

pub(crate) fn flush() {
    let telemetry = FLUSHED_AT_EXIT.lock().upgrade();
    if let Some(telemetry) = telemetry {
        telemetry.audit.flush();
    }
}
