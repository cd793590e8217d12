//! The diagnosis of lagging views, for `granary status`.
//!
//! All views share the cursor of an outbox, so the slow expressions of one view delay the other views. The forwarder
//! cannot report while it computes. It only notes where its time goes, and the reporter draws the conclusion.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_proto::internal::ProcessProblem;
use tokio::time::Instant;

use crate::replica::registry::Replicas;

/// The threshold of the alert `GranaryViewLagging`.
const LAG_MAX: Duration = Duration::from_secs(10);
const NAMES_MAX: usize = 3;

/// The time that the forwarder has spent on the expressions of each view since the last diagnosis.
#[derive(Debug)]
pub(crate) struct ComputeTimes {
    since: Instant,
    by_view: BTreeMap<u32, Duration>,
    current: Option<(u32, Instant)>,
}

impl ComputeTimes {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, by_view: BTreeMap::new(), current: None }
    }

    /// Notes which view the forwarder computes from now on.
    pub(super) fn switch_to(&mut self, view: Option<u32>, now: Instant) {
        if let Some((previous, began)) = std::mem::replace(&mut self.current, view.map(|view| (view, now))) {
            *self.by_view.entry(previous).or_default() += now.saturating_duration_since(began);
        }
    }

    pub(super) fn retain(&mut self, exists: impl Fn(u32) -> bool) {
        self.by_view.retain(|view, _| exists(*view));
    }

    /// Ends an interval. If expressions took most of the interval, returns the slowest view and its percentage.
    pub(crate) fn take_slowest(&mut self, now: Instant) -> Option<(u32, u32)> {
        self.switch_to(self.current.map(|(view, _)| view), now);
        let interval = now.saturating_duration_since(std::mem::replace(&mut self.since, now));
        let by_view = std::mem::take(&mut self.by_view);
        let is_busy = by_view.values().sum::<Duration>() > interval / 2;
        let (view, time) = by_view.into_iter().max_by_key(|(_, time)| *time)?;
        is_busy.then(|| (view, (100.0 * time.div_duration_f64(interval)) as u32))
    }
}

/// Names the views that lag most in the shards that this node leads. `slowest` is from [`ComputeTimes::take_slowest`].
pub(crate) fn diagnose(
    catalog: &CatalogView,
    replicas: &Replicas,
    slowest: Option<(u32, u32)>,
) -> Option<ProcessProblem> {
    let leaders: Vec<_> = replicas.all().into_iter().filter(|replica| replica.leads()).collect();
    let mut lagging = Vec::new();
    for group in catalog.views() {
        let Some(view) = &group.view else { continue };
        let lag = Duration::from_nanos(leaders.iter().map(|replica| replica.view_lag_nanos(view.source)).max()?);
        if lag > LAG_MAX {
            lagging.push((lag, group.short_reference()));
        }
    }
    lagging.sort();
    let (seconds, count) = (lagging.last()?.0.as_secs(), lagging.len());
    let names: Vec<_> = lagging.into_iter().rev().take(NAMES_MAX).map(|(_, name)| name).collect();
    let slowest = slowest.and_then(|(id, percent)| Some((catalog.views().find(|it| it.id.0 == id)?, percent)));
    let (cause, action) = match slowest {
        Some((view, percent)) => (
            format!("the expressions of view {} take {percent} % of the time", view.short_reference()),
            "simplify or delete that view, or limit the puts to its source with a quota",
        ),
        None => (
            "shards take their events too slowly or not at all".to_owned(),
            "repair the shards without a leader, or add nodes: see docs/operations/runbooks/GranaryViewLagging.md",
        ),
    };
    let what = format!("views lag, because {cause}: views={count} worst={} lag_seconds={seconds}", names.join(","));
    Some(ProcessProblem { what, action: action.to_owned() })
}

#[cfg(test)]
mod tests {
    use granary_runtime::Runtime;

    use super::*;

    #[test]
    fn a_slow_view_must_be_named_while_it_is_computed_and_not_afterwards() {
        let start = Runtime::system().instant();
        let (mut times, at) = (ComputeTimes::new(start), |seconds| start + Duration::from_secs(seconds));
        times.switch_to(Some(1), at(0));
        times.switch_to(Some(2), at(1));
        assert_eq!(times.take_slowest(at(4)), Some((2, 75)));
        assert_eq!(times.take_slowest(at(8)), Some((2, 100)));
        times.switch_to(None, at(9));
        assert_eq!(times.take_slowest(at(12)), None);
    }
}
