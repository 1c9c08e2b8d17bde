//! The state that all layers of one member share. Each layer gets the part that it needs, so the members of one
//! process share nothing of it. The last user of a part frees it, and so ends its threads.
//!
//! A short call borrows its part, because all threads would otherwise contend for one reference count.
//!
//! * `Telemetry` owns metrics, audit log, tracer, slow requests and the heaviest callers. It is reached through `Node`,
//!   or a constructor's argument.
//! * `Limits` owns the streams and memory of all client connections. It is reached through the `App` of a port, and the
//!   `Account` of a connection.
//! * `Users` owns logins, password hashing and the log of denials. It is reached through `Node`.
//! * `Transport` owns the memory for the request bodies of peers.
//! * The log, its limits and the CPU profiler belong to the process, as statics in `src/server/telemetry/`.
//!
//! The member of `lockstepd` and the proxies keep their metrics and tracer in `src/server/telemetry/process.rs`.
//! Embedded members record nothing there.

use std::sync::Arc;

use crate::config::Config;
use crate::connection::app::App;
use crate::connection::limits::Limits;
use crate::telemetry::audit::Audit;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::slow::SlowLog;
use crate::telemetry::traces::{Exporter, Tracer};
use crate::telemetry::{Telemetry, process};

pub(super) struct Context {
    pub telemetry: Arc<Telemetry>,
    limits: Arc<Limits>,
    exporter: Option<Exporter>,
}

impl Context {
    /// For a member that has the process to itself.
    pub(super) fn of_process(config: &Config) -> Result<Context, String> {
        let exporter = config.traces.as_ref().map(process::start_tracing).transpose()?;
        let context = Context::new(config, process::METRICS.clone(), process::tracer().cloned(), exporter)?;
        process::flush_at_exit(&context.telemetry);
        Ok(context)
    }

    pub(super) fn embedded(config: &Config) -> Result<Context, String> {
        let metrics = Arc::new(Metrics::new());
        let tracing = config.traces.as_ref().map(|settings| Tracer::start(settings, metrics.clone()));
        let (tracer, exporter) = tracing.transpose()?.unzip();
        Context::new(config, metrics, tracer, exporter)
    }

    /// Makes `app` a port of this member.
    pub(super) fn attach(&self, app: App) -> App {
        self.limits.apply_to(app).traced(self.telemetry.tracer.is_some())
    }

    /// Sends the remaining spans.
    pub(super) async fn finish_traces(&mut self) {
        if let Some(exporter) = self.exporter.take() {
            exporter.finish().await;
        }
    }

    fn new(
        config: &Config,
        metrics: Arc<Metrics>,
        tracer: Option<Arc<Tracer>>,
        exporter: Option<Exporter>,
    ) -> Result<Context, String> {
        let audit = match &config.audit {
            Some(setup) => Audit::start(setup, &metrics)?,
            None => Audit::default(),
        };
        let telemetry = Telemetry { audit, slow: SlowLog::new(config.slow), tracer, ..Telemetry::new(metrics) };
        Ok(Context { telemetry: Arc::new(telemetry), limits: Arc::default(), exporter })
    }
}
