//! The sink of the process's traces: logs the slow traces, and exports these and a sample of the others (ADR 54).

mod exporter;
mod rate_limit;
mod slow_log;

use std::sync::Arc;
use std::time::Duration;

use granary_runtime::Runtime;
use granary_runtime::trace::{FinishedTrace, TraceSink};
use prometheus::Registry;

use crate::config::Config;
use exporter::Exporter;
use rate_limit::RateLimit;
use slow_log::SlowLog;

/// All callers together may ask for as many traces as this many callers may.
const CALLERS_AT_FULL_RATE: u32 = 10;

#[derive(Debug)]
struct Sink {
    runtime: Runtime,
    slow_log: SlowLog,
    exporter: Option<Exporter>,
    sample_one_in: u32,
    /// The traces that each principal has asked for.
    requested: RateLimit<Option<Arc<str>>>,
}

/// Returns the runtime with a sink for its traces, unless the configuration has no use for traces.
///
/// # Errors
/// When the endpoint or the file with its roots is invalid. A collector that is away is no error.
pub(crate) fn attach(config: &Config, runtime: Runtime, registry: &Registry) -> anyhow::Result<Runtime> {
    let (traces, log) = (&config.traces, &config.log);
    let exporter = match &traces.endpoint {
        Some(endpoint) => Some(Exporter::start(runtime.background(), endpoint, traces.ca.clone(), registry)?),
        None if log.slow_request.is_zero() && log.slow_query.is_zero() => return Ok(runtime),
        None => None,
    };
    let rate = traces.max_requested_per_second;
    let sink = Sink {
        runtime: runtime.clone(),
        slow_log: SlowLog::new(log.slow_request, log.slow_query, registry)?,
        exporter,
        sample_one_in: traces.sample_one_in,
        requested: RateLimit::new(Duration::from_secs(1), rate, rate.saturating_mul(CALLERS_AT_FULL_RATE)),
    };
    Ok(runtime.with_trace_sink(Arc::new(sink)))
}

impl Sink {
    fn is_sampled(&self, trace: &FinishedTrace<'_>, exporter: &Exporter) -> bool {
        match trace.parent {
            None => (self.runtime.random_id() as u32).checked_rem(self.sample_one_in) == Some(0),
            Some(parent) if !parent.is_sampled => false,
            Some(_) if self.requested.admit(trace.principal.cloned(), self.runtime.instant()) => true,
            Some(_) => {
                exporter.rate_limited.inc();
                false
            }
        }
    }
}

impl TraceSink for Sink {
    fn finish(&self, trace: &FinishedTrace<'_>) {
        let is_logged = self.slow_log.admit(trace);
        let mut trace_id = trace.parent.map(|parent| parent.trace_id);
        if let Some(exporter) = &self.exporter
            && (is_logged || self.is_sampled(trace, exporter))
        {
            exporter.submit(trace, *trace_id.get_or_insert_with(|| self.runtime.random_id()));
        }
        if is_logged {
            slow_log::write(trace, trace_id);
        }
    }
}
