//! The history, which is the right side of the join: the scans of a feature group's offline table.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;

use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use datafusion::logical_expr::Expr;
use datafusion::physical_plan::SendableRecordBatchStream;
use datafusion::prelude::{ident, lit};
use futures::StreamExt;
use granary_offline_store::{IS_DELETED, OfflineTable, OptimizeScope, arrow_schema};
use granary_types::schedule::PERIOD_END;
use granary_types::{EventTime, FeatureGroup};

use super::arrivals::effective_stamps;
use super::group_join::output_schema;
use super::hidden_events::HiddenEvents;
use super::key_index::KeyRange;
use super::lookups::Lookups;
use super::spine::{Spine, column_index};
use super::view_join::{ViewJoin, narrowed};
use super::view_scan::{Streams, ViewScan, patched_table};
use super::{HISTORY, JoinSpec, JoinedGroup, provenance};
use crate::Error;
use crate::expressions::Planner;
use crate::sql::Session;
use crate::tables::open_tables::Scannable;
use crate::tables::patches::PatchedTable;
use crate::tables::valid_rows::{self, is_restore};

/// A feature group's table at one version, and how it is joined.
#[derive(Clone)]
pub(super) struct History {
    pub(super) group: Arc<FeatureGroup>,
    pub(super) table: Arc<dyn TableProvider>,
    /// `None` if the group has no table yet.
    pub(super) version: Option<OfflineTable>,
    pub(super) spec: JoinSpec,
    /// The type of the record identifiers.
    pub(super) identifier: DataType,
    /// Set if the group is a view. The table is then that of its source.
    pub(super) view: Option<Arc<ViewJoin>>,
    /// The table, if it has patches.
    patched: Option<PatchedTable>,
    /// The stamp before which the table no longer knows which loaded rows were served.
    stages_forgotten_until: Option<i64>,
    /// The oldest event time of the records that were joined so far. Not for a view.
    pub(super) oldest_joined_us: Arc<AtomicI64>,
}

impl History {
    pub(super) async fn open(
        session: &Session,
        JoinedGroup { group, as_of, mut spec }: JoinedGroup,
    ) -> Result<Self, Error> {
        let source = session.access().source_of(&group)?;
        let Scannable { provider: table, table: version } = session.table(&source, as_of).await?;
        let columns = if group.view.is_some() { arrow_schema(&group) } else { table.schema() };
        let identifier = columns.field(column_index(HISTORY, &columns, &spec.identifier)?).data_type().clone();
        let removed = if spec.only_written_by_cut_off {
            OfflineTable::ever_removed_history
        } else {
            OfflineTable::removed_history
        };
        let removed = version.as_ref().map(removed).transpose()?.flatten();
        spec.removed = removed.map(|removed| (source.name.clone(), removed));
        if let Some(version) = &version
            && let Some(updates) = version.unaccepted_updates().await?
        {
            updates.check_nothing_undone(&source.name)?;
            spec.updates = spec.only_written_by_cut_off.then(|| (source.name.clone(), updates));
        }
        let (oldest_joined_us, patched) =
            (Arc::new(i64::MAX.into()), patched_table(&source, &table, version.as_ref()).await?);
        spec.patched = patched.is_some().then_some(source);
        Self {
            group,
            table,
            version,
            spec,
            identifier,
            view: None,
            patched,
            stages_forgotten_until: None,
            oldest_joined_us,
        }
        .with_publications(session)
        .await
    }

    /// A model gets the rows of a load or a run some time after their commit. Gives the rows that time as their effective
    /// stamp, if the join asks what was known. A window view gets these rows from the table, whatever the online store has.
    async fn with_publications(self, session: &Session) -> Result<Self, Error> {
        let is_needed = self.spec.only_written_by_cut_off && self.group.view.is_none();
        let Some(version) = self.version.as_ref().filter(|_| is_needed) else { return Ok(self) };
        let loads = version.load_history_of_version().await?;
        let stages_forgotten_until = loads.stages_forgotten_until;
        let Some(served_from) = effective_stamps(&self.group, loads)? else { return Ok(self) };
        let table = session.read(self.table)?.with_column(provenance::EFFECTIVE_STAMP, served_from)?.into_view();
        Ok(Self { table, stages_forgotten_until, ..self })
    }

    /// Plans the expressions of a view.
    pub(super) fn plan_view(&mut self, planner: &Planner, session: &Session) -> Result<(), Error> {
        let Some(view) = &self.group.view else { return Ok(()) };
        let features: Vec<_> =
            self.spec.features.iter().filter_map(|it| self.group.schema.by_name(&it.feature)).cloned().collect();
        let source = session.access().source_of(&self.group)?;
        let scan = ViewScan::new(
            planner,
            session,
            (&source, Arc::clone(&self.table), self.patched.clone()),
            narrowed(view, &features),
            Streams::default(),
        )?;
        self.view = Some(Arc::new(ViewJoin { group: Arc::clone(&self.group), scan, features }));
        Ok(())
    }

    /// Refuses a history that would give wrong rows: imported files that another program has just changed, or event times
    /// such as `202606`. These are times in 1970, so every cut-off would see the latest event.
    pub(super) async fn check(&self, now: EventTime) -> Result<(), Error> {
        let Some(version) = &self.version else { return Ok(()) };
        version.check_imports().await?;
        EventTime::check_not_calendar_numbers(version.bounds_of_event_seconds()?, now).map_err(|error| {
            granary_types::Error::invalid(format!("feature group {}: {}", self.group.name, error.message)).into()
        })
    }

    /// The columns that the history adds to the spine.
    pub(super) fn output_schema(&self) -> Result<SchemaRef, Error> {
        let columns = if self.view.is_some() { arrow_schema(&self.group) } else { self.table.schema() };
        Ok(output_schema(&self.spec, &columns)?)
    }

    /// The number of events, as far as the table's log has it.
    pub(super) fn event_count(&self) -> Result<u64, Error> {
        let Some(version) = &self.version else { return Ok(0) };
        Ok(version.plan_optimize(OptimizeScope::SmallFiles)?.table_rows)
    }

    /// The same history in one of `count` shares of its files, which are about equally large. `None` if it gets no file.
    pub(super) async fn share(&self, session: &Session, index: usize, count: usize) -> Result<Option<Self>, Error> {
        let Some(version) = &self.version else { return Ok(None) };
        let mut files = version.file_sizes()?;
        files.sort_unstable_by(|one, other| (other.1, &other.0).cmp(&(one.1, &one.0)));
        let (mut share_bytes, mut paths) = (vec![0; count], Vec::new());
        for (path, bytes) in files {
            let smallest = (0..count).min_by_key(|share| share_bytes[*share]).unwrap_or(0);
            share_bytes[smallest] += bytes;
            paths.extend((smallest == index).then_some(path));
        }
        if paths.is_empty() {
            return Ok(None);
        }
        Self { table: session.files(version, &paths).await?, ..self.clone() }.with_publications(session).await.map(Some)
    }

    /// The columns of an event, as the scans return them: the features, and then those that say what the event is.
    pub(super) fn event_columns(&self) -> Vec<&str> {
        let features = self.spec.features.iter().map(|feature| feature.feature.as_str());
        let mut seen = HashSet::new();
        features
            .chain([self.spec.identifier.as_str()])
            .chain(self.provenance())
            .filter(|name| seen.insert(*name))
            .collect()
    }

    fn provenance<'a>(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let effective = self.spec.only_written_by_cut_off.then_some(provenance::EFFECTIVE_STAMP);
        let features = self.spec.patched.as_ref().map(|_| provenance::FEATURES);
        provenance::ALL.into_iter().chain([provenance::IS_ONLINE]).chain(effective).chain(features)
    }

    /// The schema of [`Self::event_columns`].
    pub(super) fn event_schema(&self) -> Result<SchemaRef, Error> {
        let columns = self.table.schema();
        let field = |name| Ok::<_, Error>(Field::new(name, columns.field_with_name(name)?.data_type().clone(), true));
        Ok(Arc::new(Schema::new(self.event_columns().into_iter().map(field).collect::<Result<Vec<_>, _>>()?)))
    }

    pub(super) fn lookups(&self, spine: &Spine) -> Result<Arc<Lookups>, Error> {
        Ok(Arc::new(Lookups::new(spine, &self.spec, &self.identifier)?))
    }

    /// Whether another history has the same [`Self::lookups`].
    pub(super) fn has_lookups_of(&self, other: &Self) -> bool {
        let (spec, other_spec) = (&self.spec, &other.spec);
        spec.key_column == other_spec.key_column
            && spec.identifier == other_spec.identifier
            && spec.only_written_by_cut_off == other_spec.only_written_by_cut_off
            && self.identifier == other.identifier
    }

    /// Reads what hides events from some lookups, whatever their cut-offs and the look-back are. `reserve` is told the memory
    /// that this takes.
    pub(super) async fn read_hidden_events(
        &self,
        session: &Session,
        lookups: Arc<Lookups>,
        mut reserve: impl FnMut(usize) -> Result<(), Error>,
    ) -> Result<HiddenEvents, Error> {
        let mut hides = ident(provenance::OPERATION).in_list(vec![lit("revert"), lit("reset")], false);
        if self.spec.only_written_by_cut_off {
            hides = hides.or(is_restore());
        }
        let mut batches = self.scan(session, &lookups, hides, vec![provenance::REVERTED_STAMP]).await?;
        let mut hidden = HiddenEvents::new(lookups);
        while let Some(batch) = batches.next().await {
            hidden.push(&batch?)?;
            reserve(hidden.lookups.memory_bytes() + hidden.memory_bytes())?;
        }
        Ok(hidden)
    }

    /// Reads the events that lookups with cut-offs from `first` to `last` may see, with their features. It may return
    /// others, too.
    pub(super) async fn events(
        &self,
        session: &Session,
        lookups: &Lookups,
        (first, last): (EventTime, EventTime),
    ) -> Result<SendableRecordBatchStream, Error> {
        if let Some(until) = self.stages_forgotten_until.filter(|until| first.nanos() < i128::from(*until)) {
            let (name, until) = (&self.group.name, EventTime::from_nanos(until.into())?);
            let message = format!(
                "feature group {name:?} no longer remembers which loaded rows were served before {until}: \
                 leave out older labels, or `only_written_by_cut_off`"
            );
            return Err(granary_types::Error::invalid(message).into());
        }
        let mut filter = self.is_not_after(last)?;
        let oldest = self.spec.look_back_seconds.map(|seconds| first.nanos() - i128::from(seconds) * 1_000_000_000);
        if let Some(oldest) = oldest.and_then(|nanos| i64::try_from(nanos.div_euclid(1_000)).ok()) {
            filter = filter.and(ident(provenance::EVENT_TIME).gt_eq(self.timestamp(oldest)?));
        }
        // An imported row whose event time cannot be read must make the join fail, so it must not be filtered out.
        let filter = filter.or(ident(provenance::EVENT_TIME).is_null());
        let features = self.spec.features.iter().map(|feature| feature.feature.as_str()).collect();
        self.scan(session, lookups, filter, features).await
    }

    /// Reads some columns of the puts in a range of event times, without the puts that were reverted.
    pub(super) async fn puts(
        &self,
        session: &Session,
        table: &OfflineTable,
        (first_us, last_us): (i64, i64),
        columns: &[&str],
    ) -> Result<SendableRecordBatchStream, Error> {
        let mut markers = table.markers()?;
        // The markers of expiries are no puts anyway.
        markers.iter_mut().for_each(|markers| markers.has_expiries = false);
        let rows = valid_rows::provider(Arc::clone(&self.table), table.group(), &markers, None)?;
        let mut filter = ident(provenance::EVENT_TIME).between(self.timestamp(first_us)?, self.timestamp(last_us)?);
        if table.group().schedule.is_some() {
            filter = filter.and(ident(PERIOD_END).is_not_null());
        }
        let columns = columns.iter().enumerate().map(|(index, name)| ident(*name).alias(format!("granary_{index}")));
        Ok(session
            .read(rows)?
            .filter(filter.and(ident(IS_DELETED).is_not_true()))?
            .select(columns)?
            .execute_stream()
            .await?)
    }

    /// Files are sorted by identifier, so their statistics skip the pages outside of a range.
    fn is_in_range(&self, keys: KeyRange) -> Result<Expr, Error> {
        Ok(match keys {
            KeyRange::Empty => lit(false),
            KeyRange::Unknown => lit(true),
            KeyRange::Between(first, last) => {
                let (first, last) = (first.cast_to(&self.identifier)?, last.cast_to(&self.identifier)?);
                ident(&self.spec.identifier).between(lit(first), lit(last))
            }
        })
    }

    /// Event times are compared in microseconds, rounded down, which keeps their order.
    fn is_not_after(&self, time: EventTime) -> Result<Expr, Error> {
        Ok(ident(provenance::EVENT_TIME).lt_eq(self.timestamp(time.micros())?))
    }

    /// A literal of the type of the event time column.
    fn timestamp(&self, micros: i64) -> Result<Expr, Error> {
        let zone = match self.table.schema().field_with_name(provenance::EVENT_TIME)?.data_type() {
            DataType::Timestamp(_, zone) => zone.clone(),
            _ => None,
        };
        Ok(lit(ScalarValue::TimestampMicrosecond(Some(micros), zone)))
    }

    async fn scan<'a>(
        &'a self,
        session: &Session,
        lookups: &Lookups,
        filter: Expr,
        mut names: Vec<&'a str>,
    ) -> Result<SendableRecordBatchStream, Error> {
        let filter = filter.and(self.is_in_range(lookups.key_range())?);
        names.push(&self.spec.identifier);
        names.extend(self.provenance());
        names.sort_unstable();
        names.dedup();
        let columns: Vec<Expr> = names.into_iter().map(ident).collect();
        Ok(session.read(Arc::clone(&self.table))?.filter(filter)?.select(columns)?.execute_stream().await?)
    }
}
