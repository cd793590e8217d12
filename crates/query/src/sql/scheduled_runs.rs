//! Runs the query of a scheduled view, and reads what its runs have stored.

mod stale;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use arrow::array::RecordBatch;

use datafusion::execution::SessionState;
use datafusion::logical_expr::ident;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_offline_store::RunLog;
use granary_sql::limits::values::long_calls;
use granary_types::schedule::ScheduledView;
use granary_types::{ApiError, EventTime, FeatureGroup};

use super::Session;
use super::scheduled_query::{Input, RunPlan, Scan, plan_run, scans};
use crate::Error;
use crate::tables::event_table::{EventTable, Reading, SECOND};
use crate::type_erased::TypeErased;
pub use stale::InputChanges;

type Batches = BoxStream<'static, Result<RecordBatch, Error>>;

/// The query of a scheduled view over one version of each input. It checks no permission.
pub struct RunQueries {
    session: Session,
    state: TypeErased<Arc<SessionState>>,
    view: ScheduledView,
    inputs: Vec<Input>,
}

/// The runs of another scheduled view that a run needs.
#[derive(Debug)]
pub struct ReadRuns {
    /// The other view.
    pub view: Arc<FeatureGroup>,
    /// The first and the last end, in seconds. A query without a lower bound needs only the last run.
    pub ends: RangeInclusive<i64>,
}

impl fmt::Debug for RunQueries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunQueries").field("view", &self.view).finish_non_exhaustive()
    }
}

impl RunQueries {
    pub(crate) async fn open(session: Session, view: ScheduledView) -> Result<Self, Error> {
        let (catalog, mut inputs) = (session.access().visible(), Vec::new());
        for input in view.direct_inputs() {
            let group = catalog.group_by_id(input.group).ok_or_else(|| catalog.unknown_group(&input.name))?;
            inputs.push((session.tables().open_events(group, None).await?, input.features.clone()));
        }
        Ok(Self { state: TypeErased::new(Arc::new(session.state())), session, view, inputs })
    }

    /// The version of each input's table, by the input's reference.
    pub async fn input_versions(&self) -> BTreeMap<String, u64> {
        let (opened, catalog) = (self.session.opened_versions().await, self.session.access().visible());
        opened.into_iter().filter_map(|(id, version)| Some((catalog.group_by_id(id)?.reference(), version))).collect()
    }

    /// The runs of other views that the run with this end reads.
    ///
    /// # Errors
    /// `Invalid` if the query cannot be planned.
    pub fn read_runs(&self, end: i64) -> Result<Vec<ReadRuns>, Error> {
        let of_scan = |(table, period): Scan| {
            let other = table.source.group.schedule.as_ref()?;
            let first = (period.start > i64::MIN)
                .then(|| other.end_from((period.start - 1).div_euclid(SECOND) + 1 - other.due_at(0)));
            Some(ReadRuns {
                view: Arc::clone(&table.source.group),
                ends: first.unwrap_or(other.end_until(end))..=other.end_until(end),
            })
        };
        Ok(scans(&self.optimized(end)?)?.into_iter().filter_map(of_scan).collect())
    }

    /// For each scan with a lower bound, its input and how many seconds before the run's end it begins.
    ///
    /// # Errors
    /// As [`Self::read_runs`].
    pub fn look_backs(&self, end: i64) -> Result<Vec<(Arc<FeatureGroup>, i64)>, Error> {
        let bounded = scans(&self.optimized(end)?)?.into_iter().filter(|(_, period)| period.start > i64::MIN);
        Ok(bounded
            .map(|(table, period)| (Arc::clone(&table.source.group), end - period.start.div_euclid(SECOND)))
            .collect())
    }

    /// Starts the query of the run with this end, in seconds.
    ///
    /// # Errors
    /// Those of a query. `Invalid` if the run needs history that a retention removes.
    pub fn run(&self, end: i64) -> BoxFuture<'_, Result<Batches, Error>> {
        Box::pin(async move {
            let run = self.optimized(end)?;
            scans(&run)?.iter().try_for_each(|(table, period)| check_not_removed(table, period))?;
            let plan = self.state.query_planner().create_physical_plan(&run.plan, &**self.state).await?;
            Ok(self.session.execute(plan)?.err_into().boxed())
        })
    }

    fn optimized(&self, end: i64) -> Result<RunPlan, Error> {
        long_calls::block(|| {
            let run = plan_run(&self.state, &self.view.query, [end - self.view.period(), end], &self.inputs)?;
            Ok(RunPlan { plan: self.state.optimize(&run.plan)?, ..run })
        })
    }
}

fn check_not_removed(table: &EventTable, period: &Range<i64>) -> Result<(), ApiError> {
    let (group, is_latest) = (&table.source.group, table.reading == Reading::Latest);
    match table
        .source
        .removed
        .filter(|it| period.start <= it.last_event_us && !(is_latest && it.last_expiry_us < period.end))
    {
        Some(removed) => Err(ApiError::invalid(format!(
            "the run needs history of {:?} that its retention has removed: removed_until={}",
            group.name,
            EventTime::from_micros(removed.last_event_us)?
        ))),
        None => Ok(()),
    }
}

/// All features of the rows that a scheduled view has for the runs with some ends, including the rows of nulls.
pub(crate) async fn stored_rows(
    session: Session,
    group: &Arc<FeatureGroup>,
    ends: RangeInclusive<i64>,
) -> Result<Batches, Error> {
    let view = group.as_scheduled()?;
    let period = view.due_at(*ends.start()) * SECOND..view.due_at(*ends.end()) * SECOND + 1;
    let table = EventTable::new(
        session.tables().open_events(group, None).await?,
        Reading::EventsWithRemovedKeys,
        period,
        None,
    )?;
    let features: Vec<_> = group.schema.features().iter().map(|feature| ident(&feature.name)).collect();
    Ok(session.read(Arc::new(table))?.select(features)?.execute_stream().await?.err_into().boxed())
}

/// The runs that the newest version of a scheduled view's table has.
pub(crate) async fn run_log(session: Session, group: &Arc<FeatureGroup>) -> Result<RunLog, Error> {
    let Some(mut table) = session.table(group, None).await?.table else { return Ok(RunLog::default()) };
    Ok(table.load_history().await?.runs)
}
