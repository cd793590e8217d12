//! Reads the events of a window view from its source's table, in any order and within a limit of memory.
//!
//! An event is a record identifier with an event time, and may have several rows. A first scan finds such events by the
//! hashes of these two columns. If there are some, a second scan reads the stamps of their rows. The last scan
//! evaluates the view's expressions. A period with too many rows is split, by time and then by hash. A patch comes as a later
//! write of the put that it corrects.

mod decoder;
mod versions;

use std::ops::Range;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use datafusion::common::runtime::SpawnedTask;
use datafusion::error::DataFusionError;
use datafusion::prelude::{Expr, ident, lit};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use granary_offline_store::{OfflineTable, STREAM};
use granary_types::computed::WindowView;
use granary_types::{ApiError, ErrorKind, Feature, FeatureGroup};
use granary_views::{Offsets, TableEvent, is_after};
use granary_windows::{EventOrder, Layout, record_hash};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) use self::decoder::Streams;
use self::decoder::{Decoder, EventBatch, RowKey, column, number_at};
use self::versions::{ALWAYS, Version, Versions};
use super::event::{EventColumns, Operation, Source};
use super::provenance::{self, EVENT_NANOS, EVENT_TIME, REVERTED_STAMP};
use crate::error::Error;
use crate::expressions::{Planner, SqlProgram};
use crate::repeats::{Identities, identity};
use crate::sql::Session;
use crate::tables::patches::fold::COUNTS_FROM;
use crate::tables::patches::records::Records;
use crate::tables::patches::{PatchedTable, has_patches};
use crate::tables::valid_rows;

/// The memory for a row in the second scan.
const VERSION_BYTES: usize = 224;

/// How many batches are decoded at a time, each in a task of its own. One visitor could not take more.
const DECODERS: usize = 4;

/// The most parts into which the rows of one microsecond are split.
const SHARES_MAX: u64 = 1 << 16;

/// Takes an event with the cut-offs at which it is known, and not replaced.
pub(super) type Visit<'a> = &'a mut (dyn FnMut(TableEvent<'_>, &Range<i64>) -> Result<(), Error> + Send);

/// Which rows a scan visits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Wanted<'a> {
    /// The events as they are now.
    Events,
    /// The events as they were known at each cut-off.
    EventsAsKnown,
    /// The same, and the events that were not known yet as they are now. So only the corrections since each cut-off are missing.
    EventsUncorrected,
    /// All puts of the events with several rows, of which one is after these offsets.
    RewrittenAfter(&'a Offsets),
}

impl Wanted<'_> {
    fn needs_arrivals(self) -> bool {
        matches!(self, Self::EventsAsKnown | Self::EventsUncorrected)
    }
}

/// The table of a group as one with patches, if it has any. `rows` are all rows of `version`.
pub(super) async fn patched_table(
    group: &Arc<FeatureGroup>,
    rows: &Arc<dyn TableProvider>,
    version: Option<&OfflineTable>,
) -> Result<Option<PatchedTable>, Error> {
    let Some(version) = version else { return Ok(None) };
    let markers = version.markers()?;
    let table = || {
        Ok(PatchedTable::new(
            Arc::clone(group),
            Arc::clone(rows),
            valid_rows::events(Arc::clone(rows), group, &markers, None)?,
        ))
    };
    has_patches(&**rows, &markers).then(table).transpose()
}

/// A view over one version of its source's table.
#[derive(Clone)]
pub(super) struct ViewScan {
    session: Session,
    rows: Arc<dyn TableProvider>,
    pub(super) patched: Option<PatchedTable>,
    pub(super) decoder: Arc<Decoder>,
}

/// The rows of a period, in microseconds, whose identities leave the remainder `share` when they are divided by
/// `shares`.
#[derive(Debug, Clone)]
struct Part {
    micros: Range<i64>,
    share: u64,
    shares: u64,
}

impl Part {
    /// Splits at the median of some event times.
    fn split(self, mut sample: Vec<i64>) -> Result<[Self; 2], Error> {
        let Range { start, end } = self.micros;
        if end - start > 1 {
            sample.sort_unstable();
            let middle = sample[sample.len() / 2].max(start + 1);
            return Ok([start..middle, middle..end].map(|micros| Self { micros, ..self }));
        }
        if self.shares == SHARES_MAX {
            return Err(ApiError::new(
                ErrorKind::Overloaded,
                "one event has too many versions: raise query.memory_limit",
            )
            .into());
        }
        Ok([self.share, self.share + self.shares].map(|share| Self {
            micros: start..end,
            share,
            shares: 2 * self.shares,
        }))
    }
}

impl ViewScan {
    pub(super) fn new(
        planner: &Planner,
        session: &Session,
        (source, rows, patched): (&FeatureGroup, Arc<dyn TableProvider>, Option<PatchedTable>),
        view: WindowView,
        streams: Streams,
    ) -> Result<Self, Error> {
        let program = SqlProgram::compile(planner, &view.expressions().cloned().collect::<Vec<_>>())?;
        let identifier = source.record_identifier_feature().name.clone();
        let decoder = Arc::new(Decoder { identifier, layout: Layout::of(&view), view, program, streams });
        Ok(Self { session: session.clone(), rows, patched, decoder })
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.decoder.layout
    }

    /// Visits the rows of a period, which is in nanoseconds and is widened to whole microseconds. The scan takes at
    /// most `bytes_max` of memory. Returns the number of errors of expressions.
    ///
    /// # Errors
    /// `Undecidable` for imported rows of one event that differ and have no order; those of `visit` and of reading the
    /// table.
    pub(super) fn run<'a>(
        &'a self,
        period: Range<i64>,
        wanted: Wanted<'a>,
        bytes_max: usize,
        visit: Visit<'a>,
    ) -> BoxFuture<'a, Result<u64, Error>> {
        Box::pin(async move {
            let micros = period.start.div_euclid(1_000)..period.end.div_euclid(1_000) + 1;
            if let Some(patched) = self.patched.as_ref().filter(|_| !matches!(wanted, Wanted::RewrittenAfter(_))) {
                let corrected = self.of_table(patched.corrections(micros.start, i64::MAX, wanted.needs_arrivals()));
                return corrected.run(period, wanted, bytes_max, visit).await;
            }
            let (mut parts, mut errors) = (vec![Part { micros, share: 0, shares: 1 }], 0);
            while let Some(part) = parts.pop() {
                let mut sample = Vec::new();
                let Some(mut versions) = self.find_repeats(&part, bytes_max, &mut sample).await? else {
                    parts.extend(part.split(sample)?);
                    continue;
                };
                if !versions.identities.is_empty() {
                    self.read_versions(&part, wanted, &mut versions).await?;
                }
                if sample.is_empty() || (matches!(wanted, Wanted::RewrittenAfter(_)) && versions.standing.is_empty()) {
                    continue;
                }
                let mut batches = self.scan(&part, self.event_columns(wanted), Decoder::events).await?;
                while let Some(batch) = batches.try_next().await? {
                    visit_batch(&batch, wanted, &mut versions, visit)?;
                    errors += batch.errors;
                }
            }
            Ok(errors)
        })
    }

    /// Visits all that the events of some records are or were: those in a period, which is in microseconds, and for records with
    /// patches all from `patched_from_us` on.
    pub(super) fn visit_versions<'a>(
        &'a self,
        (records, identifier): (Records, &'a Feature),
        micros: Range<i64>,
        patched_from_us: i64,
        visit: Visit<'a>,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let rows = self.session.read(Arc::clone(&self.rows))?.filter(records.contain(identifier))?.into_view();
            let stored = (Self { rows, patched: None, ..self.clone() }, micros);
            let corrected = self.patched.as_ref().map(|patched| {
                let versions = patched.corrections(patched_from_us, i64::MAX, false).of_records(records);
                (self.of_table(versions), patched_from_us..i64::MAX / 1_000)
            });
            for (table, micros) in [stored].into_iter().chain(corrected).filter(|(_, micros)| !micros.is_empty()) {
                let part = Part { micros, share: 0, shares: 1 };
                let mut batches = table.scan(&part, self.event_columns(Wanted::Events), Decoder::events).await?;
                while let Some(batch) = batches.try_next().await? {
                    batch.rows().filter_map(|(_, event)| event).try_for_each(|event| visit(event, &ALWAYS))?;
                }
            }
            Ok(())
        })
    }

    fn of_table(&self, rows: PatchedTable) -> Self {
        Self { rows: Arc::new(rows), patched: None, ..self.clone() }
    }

    fn event_columns(&self, wanted: Wanted<'_>) -> Vec<&str> {
        let features = self.decoder.program.variables.iter().map(|variable| variable.name.as_str());
        features.chain(self.provenance(wanted)).collect()
    }

    fn provenance<'a>(&self, wanted: Wanted<'_>) -> Vec<&'a str> {
        let optional =
            [(provenance::EFFECTIVE_STAMP, wanted.needs_arrivals()), (STREAM, !self.decoder.streams.is_empty())];
        optional.into_iter().filter_map(|(name, is_read)| is_read.then_some(name)).chain(provenance::ALL).collect()
    }

    /// Reads some columns of a part. `decode` gets each batch with the keys of its rows that are in the part.
    async fn scan<'a, T: Send + 'static>(
        &'a self,
        part: &Part,
        mut names: Vec<&'a str>,
        decode: fn(&Decoder, RecordBatch, Vec<RowKey>) -> Result<T, Error>,
    ) -> Result<BoxStream<'static, Result<T, Error>>, Error> {
        let time = |micros| lit(ScalarValue::TimestampMicrosecond(Some(micros), Some("UTC".into())));
        let is_in_part =
            ident(EVENT_TIME).gt_eq(time(part.micros.start)).and(ident(EVENT_TIME).lt(time(part.micros.end)));
        names.extend([self.decoder.identifier.as_str(), EVENT_TIME, EVENT_NANOS]);
        names.sort_unstable();
        names.dedup();
        // An imported row whose event time cannot be read must make the scan fail.
        let rows = self.session.read(Arc::clone(&self.rows))?.filter(is_in_part.or(ident(EVENT_TIME).is_null()))?;
        let batches = rows.select(names.into_iter().map(ident).collect::<Vec<Expr>>())?.execute_stream().await?;
        let (decoder, &Part { share, shares, .. }) = (Arc::clone(&self.decoder), part);
        let tasks = batches.map(move |batch| {
            let decoder = Arc::clone(&decoder);
            SpawnedTask::spawn(async move {
                let batch = batch?;
                let mut keys = decoder.keys(&batch)?;
                keys.retain(|key| identity(key.time, key.record) & (shares - 1) == share);
                decode(&decoder, batch, keys)
            })
        });
        Ok(tasks
            .buffered(DECODERS)
            .map(|done| done.map_err(|it| DataFusionError::ExecutionJoin(Box::new(it)))?)
            .boxed())
    }

    /// The first scan, which adds some event times to `sample`. `None` if the part is too large.
    async fn find_repeats(
        &self,
        part: &Part,
        bytes_max: usize,
        sample: &mut Vec<i64>,
    ) -> Result<Option<Versions>, Error> {
        let (mut batches, mut all) = (self.scan(part, Vec::new(), |_, _, keys| Ok(keys)).await?, Identities::default());
        while let Some(keys) = batches.try_next().await? {
            sample.extend(keys.iter().step_by(64).map(|key| key.time.div_euclid(1_000)));
            keys.iter().for_each(|key| all.push(identity(key.time, key.record)));
            if all.memory_bytes() > bytes_max {
                return Ok(None);
            }
        }
        Ok(all.into_repeats(bytes_max / VERSION_BYTES).map(|identities| Versions { identities, ..Versions::default() }))
    }

    /// The second scan.
    async fn read_versions(&self, part: &Part, wanted: Wanted<'_>, versions: &mut Versions) -> Result<(), Error> {
        let mut names = [self.provenance(wanted), vec![REVERTED_STAMP]].concat();
        names.extend(self.rows.schema().index_of(COUNTS_FROM).map(|_| COUNTS_FROM));
        let (mut batches, mut found) = (self.scan(part, names, |_, batch, keys| Ok((batch, keys))).await?, Vec::new());
        let as_known = wanted.needs_arrivals();
        while let Some((batch, mut keys)) = batches.try_next().await? {
            let (events, position, reverted) =
                (EventColumns::of(&batch, as_known)?, self.decoder.positions(&batch), column(&batch, REVERTED_STAMP));
            keys.retain(|key| versions.identities.contains(&identity(key.time, key.record)));
            for RowKey { row, time, record } in keys {
                let (event, reverted) = (events.event(row)?, number_at(reverted, row));
                if reverted.is_some() || (event.operation != Operation::Marker && event.source != Source::Restore) {
                    let arrival = if as_known { events.arrival(row, &event)?.0.cast_signed() } else { i64::MIN };
                    let counts_from = batch.column_by_name(COUNTS_FROM).and_then(|times| number_at(times, row));
                    found.push(Version {
                        order: EventOrder { time, stamp: reverted.unwrap_or(event.version.stamp.0), record },
                        is_revert: reverted.is_some(),
                        is_put: event.operation == Operation::Put,
                        known_from: counts_from.map_or(arrival, |time| time.cast_signed().max(arrival)),
                        is_new: matches!(wanted, Wanted::RewrittenAfter(offsets) if is_after(position(row), offsets)),
                    });
                }
            }
        }
        match wanted {
            Wanted::Events | Wanted::EventsAsKnown => versions.keep_winners(found, false),
            Wanted::EventsUncorrected => versions.keep_winners(found, true),
            Wanted::RewrittenAfter(_) => versions.keep_rewritten(found),
        }
        Ok(())
    }
}

fn visit_batch(batch: &EventBatch, wanted: Wanted<'_>, versions: &mut Versions, visit: Visit<'_>) -> Result<(), Error> {
    for (row, found) in batch.rows() {
        let mut visit = |cut_offs: &Range<i64>| found.map_or(Ok(()), |found| visit(found, cut_offs));
        let is_repeated = versions.identities.contains(&identity(row.order.time, row.order.record));
        match (is_repeated.then(|| versions.standing.get_mut(&row.order)), wanted) {
            (None, Wanted::Events | Wanted::EventsUncorrected) | (Some(Some(_)), Wanted::RewrittenAfter(_)) => {
                visit(&ALWAYS)?
            }
            (None, Wanted::EventsAsKnown) => visit(&(row.known_from..i64::MAX))?,
            (None, Wanted::RewrittenAfter(_)) | (Some(None), _) => {}
            (Some(Some(standing)), _) => {
                let content =
                    found.map_or(0, |it| xxh3_64_with_seed(it.event.values, record_hash(it.entity.as_bytes())));
                match standing.visited.replace(content) {
                    None => standing.cut_offs.iter().try_for_each(visit)?,
                    Some(other) if other == content => {}
                    Some(_) => return Err(batch.tie(row)),
                }
            }
        }
    }
    Ok(())
}
