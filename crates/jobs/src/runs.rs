//! The runs of scheduled views (`docs/internals/adr/0047-scheduled-views.md`).
//!
//! * `status` finds out which runs are due, by the time of `clock`, and whether an input has changed.
//! * `compute` runs the query of a run, and checks its result.
//! * `commit` adds some results to the table together with the run log, so that each run takes effect once.
//! * `publish` copies the newest rows from the table to the online store, which can be repeated.
//! * `operations` has the two kinds of jobs that take these steps, and the part of a purge that does.

mod clock;
mod commit;
mod compute;
mod operations;
mod publish;
mod status;

use std::collections::HashMap;
use std::sync::Arc;

use granary_types::{FeatureGroup, FeatureGroupId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use self::clock::ClusterClock;
use crate::Context;

/// What the runs of one process share.
#[derive(Debug)]
pub(crate) struct Runs {
    context: Arc<Context>,
    clock: ClusterClock,
    views: Mutex<HashMap<FeatureGroupId, Arc<ViewSignals>>>,
}

/// How the tasks of one process that work on a view reach each other.
#[derive(Debug, Default)]
pub(crate) struct ViewSignals {
    /// Makes the scheduler look at the view.
    pub(crate) changed: Notify,
    /// Also ends the pause after a failure.
    pub(crate) awaited: Notify,
    /// Only saves work: of two commits at the same time, one would have to write its files again.
    committing: tokio::sync::Mutex<()>,
}

impl Runs {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self { context, clock: ClusterClock::default(), views: Mutex::default() }
    }

    /// The signals of a view, which last while some task has them.
    pub(crate) fn signals(&self, view: FeatureGroupId) -> Arc<ViewSignals> {
        let mut views = self.views.lock();
        views.retain(|_, signals| Arc::strong_count(signals) > 1);
        Arc::clone(views.entry(view).or_default())
    }

    /// A view, and the scheduled views that it reads, also through others.
    fn with_inputs(&self, view: &Arc<FeatureGroup>) -> Vec<Arc<FeatureGroup>> {
        let catalog = self.context.catalog.borrow();
        let inputs = catalog.groups_with_versions().filter(|it| it.schedule.is_some() && view.reads(it.id, None));
        [view].into_iter().chain(inputs).cloned().collect()
    }

    /// Makes the scheduler look at the views that read a group or a view whose table has changed.
    pub(crate) fn wake_readers(&self, input: FeatureGroupId) {
        let catalog = Arc::clone(&self.context.catalog.borrow());
        catalog
            .groups_with_versions()
            .filter(|it| it.reads(input, None))
            .for_each(|it| self.signals(it.id).changed.notify_one());
    }
}
