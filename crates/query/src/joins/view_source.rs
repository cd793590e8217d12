//! The table of a view's source, as the repair of the view reads it.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::sync::Arc;

use arrow::array::AsArray;
use arrow::datatypes::TimestampMicrosecondType;
use datafusion::functions_aggregate::expr_fn::{max, min};
use datafusion::prelude::{DataFrame, ident, lit};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_offline_store::{OfflineTable, STREAM};
use granary_types::computed::WindowView;
use granary_types::{ApiError, FeatureGroup};
use granary_views::{Offsets, SourceTable, TableEvent, TableState, Visitor, is_after};
use granary_windows::{DAY, MINUTE};
use parking_lot::Mutex;

use super::environment::JoinEnvironment;
use super::provenance::{EVENT_TIME, SEQUENCE};
use super::view_scan::{Streams, ViewScan, Wanted, patched_table};
use crate::error::Error;
use crate::sql::Session;
use crate::tables::open_tables::Scannable;
use crate::tables::patches::records::Records;

/// The new rows are looked for in at most this many periods of event time, each of which takes a scan.
const PERIODS_MAX: usize = 8;

/// The most minutes with new rows that are told apart.
const MINUTES_MAX: usize = 1 << 18;
/// After loads of more rows, all entities are rebuilt.
const LOADED_ROWS_MAX: u64 = 200_000;

/// The files of a table at some offsets. None of them has a later event, so the next repair need not search them for
/// new rows.
#[derive(Debug, Default)]
pub(crate) struct SeenFiles(Mutex<(Offsets, HashSet<String>)>);

/// One version of the table.
pub(crate) struct ViewTable {
    session: Session,
    opened: Scannable,
    scan: ViewScan,
    state: TableState,
    seen: Arc<SeenFiles>,
    scan_bytes: usize,
}

impl ViewTable {
    pub(crate) fn open<'a>(
        environment: &'a JoinEnvironment,
        session: Session,
        group: &'a Arc<FeatureGroup>,
        seen: Arc<SeenFiles>,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let (source, shards) = (session.access().source_of(group)?, session.access().visible().shards());
            let (mut opened, mut state) = (session.table(&source, None).await?, TableState::default());
            if let Some(table) = &mut opened.table {
                let offsets = table.offsets(&shards.iter().map(|shard| shard.stream).collect::<Vec<_>>()).await?;
                state.offsets = offsets.into_iter().map(|(stream, sequence)| (stream.shard.0, sequence)).collect();
                state.fingerprint = table.fingerprint().await?;
                state.removed_until = table.removed_history()?.map(|removed| nanos(removed.last_event_us) + 999);
            }
            let patched = patched_table(&source, &opened.provider, opened.table.as_ref()).await?;
            let scan = ViewScan::new(
                &environment.planner,
                &session,
                (&source, Arc::clone(&opened.provider), patched),
                group.as_view()?.clone(),
                shards.iter().map(|shard| (shard.stream.to_string(), shard.id)).collect(),
            )?;
            Ok(Self { session, opened, scan, state, seen, scan_bytes: environment.budget_bytes / 8 })
        })
    }

    async fn visit(&self, period: Range<i64>, wanted: Wanted<'_>, visit: Visitor<'_>) -> Result<(), Error> {
        let memory = self.session.reserve_memory("view scan", self.scan_bytes)?;
        // A put that a patch has corrected counts only until that patch.
        let mut visit = |event: TableEvent<'_>, cut_offs: &Range<i64>| match cut_offs.end {
            i64::MAX => Ok(visit(event)?),
            _ => Ok(()),
        };
        self.scan.run(period, wanted, memory.size(), &mut visit).await.map(drop)
    }

    /// Refuses a table that a training set would refuse, because another program has changed it.
    async fn check(table: &OfflineTable) -> Result<(), Error> {
        table.check_imports().await?;
        Ok(table
            .unaccepted_updates()
            .await?
            .map_or(Ok(()), |updates| updates.check_nothing_undone(&table.group().name))?)
    }

    /// The files that may have rows after `checked`.
    fn new_files(&self, table: &OfflineTable, checked: &Offsets) -> Result<Vec<String>, Error> {
        let mut files: Vec<_> = table.file_sizes()?.into_iter().map(|(path, _)| path).collect();
        let (offsets, seen) =
            std::mem::replace(&mut *self.seen.0.lock(), (self.state.offsets.clone(), files.iter().cloned().collect()));
        if offsets.iter().all(|(shard, sequence)| checked.get(shard) >= Some(sequence)) {
            files.retain(|path| !seen.contains(path));
        }
        Ok(files)
    }

    /// Periods that cover the event times of the rows after `checked`, from the time `from` on.
    async fn new_periods(&self, files: DataFrame, from: i64, checked: &Offsets) -> Result<Vec<Range<i64>>, Error> {
        let (rows, mut minutes) = (files.select([EVENT_TIME, STREAM, SEQUENCE].map(ident))?, BTreeSet::new());
        let mut batches = rows.execute_stream().await?;
        while let Some(batch) = batches.try_next().await? {
            let (times, position) =
                (batch.column(0).as_primitive::<TimestampMicrosecondType>(), self.scan.decoder.positions(&batch));
            let new = times
                .iter()
                .enumerate()
                .filter(|(row, _)| is_after(position(*row), checked))
                .filter_map(|(_, micros)| micros.map(nanos));
            minutes.extend(new.filter(|time| *time >= from).map(|time| time.div_euclid(MINUTE)));
            if minutes.len() > MINUTES_MAX {
                return Ok(std::iter::once(from..i64::MAX).collect());
            }
        }
        Ok(periods_of(&Vec::from_iter(minutes)))
    }

    async fn visit_rewritten(&self, from: i64, checked: &Offsets, visit: Visitor<'_>) -> Result<(), Error> {
        let Some(table) = &self.opened.table else { return Ok(()) };
        let files = self.new_files(table, checked)?;
        if files.is_empty() {
            return Ok(());
        }
        let files = self.session.read(self.session.files(table, &files).await?)?;
        for period in self.new_periods(files.clone(), from, checked).await? {
            self.visit(period, Wanted::RewrittenAfter(checked), visit).await?;
        }
        let Some(patched) = &self.scan.patched else { return Ok(()) };
        // Any new row of a record can change which put its patches correct.
        self.visit_records(&patched.group, files, 0..0, from, visit).await
    }

    async fn visit_loaded(&self, from: i64, fingerprint: u64, visit: Visitor<'_>) -> Result<bool, Error> {
        let Some(table) = &self.opened.table else { return Ok(false) };
        let loads = table.loads_since(fingerprint).await?;
        let Some(loads) = loads.filter(|it| it.iter().map(|load| load.rows).sum::<u64>() <= LOADED_ROWS_MAX) else {
            return Ok(false);
        };
        let first_write_us = loads.iter().filter(|load| load.rows > 0).map(|load| load.write_times_us.start).min();
        let files = first_write_us.map_or(Ok(Vec::new()), |time| table.files_since(time))?;
        if files.is_empty() {
            return Ok(true);
        }
        let is_loaded = ident(STREAM).in_list(loads.iter().map(|load| lit(load.stream())).collect(), false);
        let rows = self.session.read(self.session.files(table, &files).await?)?.filter(is_loaded)?;
        if let Some((first, last)) = time_range(rows.clone()).await? {
            let micros = first.max(from).div_euclid(1_000)..last.div_euclid(1_000) + 1;
            self.visit_records(table.group(), rows, micros, from, visit).await?;
        }
        Ok(true)
    }

    /// [`ViewScan::visit_versions`] for the records of some rows.
    async fn visit_records(
        &self,
        source: &FeatureGroup,
        rows: DataFrame,
        micros: Range<i64>,
        from: i64,
        visit: Visitor<'_>,
    ) -> Result<(), Error> {
        let identifier = source.record_identifier_feature();
        let records = Records::collect(rows.select([ident(&identifier.name)])?.execute_stream().await?).await?;
        let mut visit = |event: TableEvent<'_>, _: &Range<i64>| Ok(visit(event)?);
        self.scan.visit_versions((records, identifier), micros, from.div_euclid(1_000), &mut visit).await
    }
}

/// Visits all that the events of some records are or were for a view, which may be deleted.
pub(crate) async fn visit_events_of(
    environment: &JoinEnvironment,
    session: &Session,
    (source, view): (&Arc<FeatureGroup>, &WindowView),
    records: Records,
    visit: &mut (dyn FnMut(TableEvent<'_>) + Send),
) -> Result<(), Error> {
    let Scannable { provider, table } = session.table(source, None).await?;
    let patched = patched_table(source, &provider, table.as_ref()).await?;
    let scan =
        ViewScan::new(&environment.planner, session, (source, provider, patched), view.clone(), Streams::default())?;
    let (records, all) = ((records, source.record_identifier_feature()), i64::MIN / 1_000..i64::MAX / 1_000);
    let mut visit = |event: TableEvent<'_>, _: &Range<i64>| {
        visit(event);
        Ok(())
    };
    scan.visit_versions(records, all.clone(), all.start, &mut visit).await
}

/// The event times of the oldest and of the newest row.
async fn time_range(rows: DataFrame) -> Result<Option<(i64, i64)>, Error> {
    let batches = rows.aggregate(Vec::new(), vec![min(ident(EVENT_TIME)), max(ident(EVENT_TIME))])?.collect().await?;
    let bound = |column| {
        batches
            .iter()
            .flat_map(|it| it.column(column).as_primitive::<TimestampMicrosecondType>())
            .flatten()
            .next()
            .map(nanos)
    };
    Ok(bound(0).zip(bound(1)))
}

impl SourceTable for ViewTable {
    fn state(&self) -> &TableState {
        &self.state
    }

    fn time_range(&self) -> BoxFuture<'_, Result<Option<(i64, i64)>, ApiError>> {
        Box::pin(async move { Ok(time_range(self.session.read(Arc::clone(&self.opened.provider))?).await?) })
    }

    fn events<'a>(&'a self, from: i64, visit: Visitor<'a>) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move {
            let Some(table) = &self.opened.table else { return Ok(()) };
            Self::check(table).await?;
            Ok(self.visit(from..i64::MAX, Wanted::Events, visit).await?)
        })
    }

    fn loaded_events<'a>(
        &'a self,
        from: i64,
        fingerprint: u64,
        visit: Visitor<'a>,
    ) -> BoxFuture<'a, Result<bool, ApiError>> {
        Box::pin(async move { Ok(self.visit_loaded(from, fingerprint, visit).await?) })
    }

    fn rewritten_events<'a>(
        &'a self,
        from: i64,
        checked: &'a Offsets,
        visit: Visitor<'a>,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(async move { Ok(self.visit_rewritten(from, checked, visit).await?) })
    }
}

/// Times at which there are no windows are moved to where computing with them cannot overflow.
fn nanos(micros: i64) -> i64 {
    micros.saturating_mul(1_000).clamp(i64::MIN + 200 * DAY, i64::MAX - 200 * DAY)
}

/// Covers ascending minutes with few periods, by leaving out the longest gaps of more than an hour.
fn periods_of(minutes: &[i64]) -> Vec<Range<i64>> {
    let mut gaps: Vec<_> = minutes.windows(2).map(|pair| pair[1] - pair[0]).collect();
    gaps.sort_unstable();
    let bridged = gaps.iter().rev().nth(PERIODS_MAX - 1).map_or(60, |gap| 60.max(*gap));
    minutes
        .chunk_by(|one, next| next - one <= bridged)
        .map(|run| run[0] * MINUTE..(run[run.len() - 1] + 1) * MINUTE)
        .collect()
}
