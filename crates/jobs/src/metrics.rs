//! The metrics of jobs, `granary_jobs_*`.

use prometheus::core::Collector;
use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

#[derive(Debug)]
pub(crate) struct Metrics {
    pub(crate) running: IntGauge,
    pub(crate) ended: IntCounterVec,
    pub(crate) takeovers: IntCounter,
    pub(crate) refused: IntCounter,
    pub(crate) view_repairs: IntCounterVec,
    /// For each version of a scheduled view: how long it is overdue, its period, and whether it is failing.
    pub(crate) scheduled_views: [IntGaugeVec; 3],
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
        let of_views = |name, help| {
            let gauges = IntGaugeVec::new(Opts::new(name, help), &["view"])?;
            registry.register(Box::new(gauges.clone())).map(|()| gauges)
        };
        let scheduled_views = [
            of_views(
                "granary_jobs_scheduled_view_overdue_seconds",
                "Time since the oldest run that is not served was due",
            )?,
            of_views("granary_jobs_scheduled_view_period_seconds", "Time between two runs")?,
            of_views("granary_jobs_scheduled_view_failing", "Whether the last attempt at a due run has failed")?,
        ];
        Ok(Self { running, ended, takeovers, refused, view_repairs, scheduled_views })
    }

    /// The labels of the views that are failing, in ascending order.
    pub(crate) fn failing_views(&self) -> Vec<String> {
        let [.., failing] = &self.scheduled_views;
        let families = failing.collect();
        let gauges =
            families.iter().flat_map(|family| family.get_metric()).filter(|it| it.get_gauge().get_value() > 0.0);
        let mut views: Vec<_> = gauges.flat_map(|it| it.get_label()).map(|label| label.value().to_owned()).collect();
        views.sort();
        views
    }
}
