//! The metrics of jobs, `granary_jobs_*`.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) running: IntGauge,
    pub(crate) ended: IntCounterVec,
    pub(crate) takeovers: IntCounter,
    pub(crate) refused: IntCounter,
    pub(crate) view_repairs: IntCounterVec,
}

impl Metrics {
    pub(crate) fn register(registry: &Registry) -> prometheus::Result<Self> {
        let running = IntGauge::new("granary_jobs_running", "Jobs that this process runs")?;
        let ended =
            IntCounterVec::new(Opts::new("granary_jobs_ended_total", "Jobs that have ended"), &["kind", "state"])?;
        let takeovers =
            IntCounter::new("granary_jobs_takeovers_total", "Jobs taken over from a process that has died")?;
        let refused =
            IntCounter::new("granary_jobs_refused_total", "Jobs and takeovers refused because too many jobs run")?;
        registry.register(Box::new(refused.clone()))?;
        registry.register(Box::new(running.clone()))?;
        registry.register(Box::new(ended.clone()))?;
        registry.register(Box::new(takeovers.clone()))?;
        let view_repairs = IntCounterVec::new(
            Opts::new("granary_jobs_view_repairs_total", "Regular repairs of window views"),
            &["outcome"],
        )?;
        // `rate()` would miss the first failure in a series that begins at 1.
        for outcome in ["clean", "repaired", "rebuilt", "busy", "failed"] {
            view_repairs.with_label_values(&[outcome]);
        }
        registry.register(Box::new(view_repairs.clone()))?;
        Ok(Self { running, ended, takeovers, refused, view_repairs })
    }
}
