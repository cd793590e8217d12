//! Reads the events of a window view from its source's table, in any order and within a limit of memory.
//!
//! An event is a record identifier with an event time, and may have several rows. A first scan finds such events by the
//! hashes of these two columns. If there are some, a second scan reads the stamps of their rows. The last scan
//! evaluates the view's expressions. A period with too many rows is split, by time and then by hash.

mod versions;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{Int32Type, TimestampMicrosecondType};
use datafusion::catalog::TableProvider;
use datafusion::common::ScalarValue;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::prelude::{Expr, ident, lit};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_ingest::columns::scalar_at;
use granary_offline_store::STREAM;
use granary_types::computed::WindowView;
use granary_types::{ApiError, ErrorKind, FeatureGroup, NumberText, Scalar, ShardId};
use granary_views::{EventColumns as ViewColumns, Offsets, TableEvent};
use granary_windows::{EventOrder, Layout, nanos_of, record_hash};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::versions::{ALWAYS, Version, Versions, identity};
use super::event::{EventColumns, Operation, Source, event_time};
use super::provenance::{self, EVENT_NANOS, EVENT_TIME, REVERTED_STAMP, SEQUENCE};
use crate::error::Error;
use crate::expressions::{Planner, SqlProgram};
use crate::sql::Session;

/// The memory for a row in the first scan, with room for its list to grow, and for a row in the second scan.
const HASH_BYTES: usize = 16;
const VERSION_BYTES: usize = 224;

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
    /// All puts of the events with several rows, of which one is after these offsets.
    RewrittenAfter(&'a Offsets),
}

/// A view over one version of its source's table.
pub(super) struct ViewScan {
    session: Session,
    rows: Arc<dyn TableProvider>,
    identifier: String,
    view: WindowView,
    pub(super) layout: Layout,
    program: SqlProgram,
    /// The shard of each change log. Without any, events have no positions.
    pub(super) streams: HashMap<String, ShardId, ahash::RandomState>,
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
        (source, rows): (&FeatureGroup, Arc<dyn TableProvider>),
        view: WindowView,
    ) -> Result<Self, Error> {
        let program = SqlProgram::compile(planner, &view.expressions().cloned().collect::<Vec<_>>())?;
        let identifier = source.record_identifier_feature().name.clone();
        Ok(Self {
            session: session.clone(),
            rows,
            identifier,
            layout: Layout::of(&view),
            view,
            program,
            streams: HashMap::default(),
        })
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
                let features = self.program.variables.iter().map(|variable| variable.name.as_str());
                let mut batches = self.scan(&part, features.chain(self.provenance(wanted)).collect()).await?;
                while let Some(batch) = batches.try_next().await? {
                    errors += self.visit_batch(&batch, &part, wanted, &mut versions, visit)?;
                }
            }
            Ok(errors)
        })
    }

    fn provenance<'a>(&self, wanted: Wanted<'_>) -> Vec<&'a str> {
        let optional =
            [(provenance::EFFECTIVE_STAMP, wanted == Wanted::EventsAsKnown), (STREAM, !self.streams.is_empty())];
        optional.into_iter().filter_map(|(name, is_read)| is_read.then_some(name)).chain(provenance::ALL).collect()
    }

    async fn scan<'a>(&'a self, part: &Part, mut names: Vec<&'a str>) -> Result<SendableRecordBatchStream, Error> {
        let time = |micros| lit(ScalarValue::TimestampMicrosecond(Some(micros), Some("UTC".into())));
        let is_in_part =
            ident(EVENT_TIME).gt_eq(time(part.micros.start)).and(ident(EVENT_TIME).lt(time(part.micros.end)));
        names.extend([self.identifier.as_str(), EVENT_TIME, EVENT_NANOS]);
        names.sort_unstable();
        names.dedup();
        // An imported row whose event time cannot be read must make the scan fail.
        let rows = self.session.read(Arc::clone(&self.rows))?.filter(is_in_part.or(ident(EVENT_TIME).is_null()))?;
        Ok(rows.select(names.into_iter().map(ident).collect::<Vec<Expr>>())?.execute_stream().await?)
    }

    /// The index, the event time and the record's hash of each row of the part.
    fn rows_of(&self, batch: &RecordBatch, part: &Part) -> Result<Vec<(usize, i64, u64)>, Error> {
        let (micros, nanos) = (
            column(batch, EVENT_TIME).as_primitive::<TimestampMicrosecondType>(),
            column(batch, EVENT_NANOS).as_primitive::<Int32Type>(),
        );
        if micros.null_count() + nanos.null_count() > 0 {
            return Err(super::Error::Damaged { reason: "an imported row has no valid event time".to_owned() }.into());
        }
        let (identifiers, mut text, mut rows) =
            (column(batch, &self.identifier), NumberText::default(), Vec::with_capacity(micros.len()));
        for row in 0..batch.num_rows() {
            let (Some(time), Some(identifier)) =
                (nanos_of(event_time(micros.value(row), nanos.value(row))?), scalar_at(identifiers, row))
            else {
                continue;
            };
            // The sum makes 0 of -0, which is the same record.
            let identifier =
                if let Scalar::Fractional(number) = identifier { Scalar::Fractional(number + 0.0) } else { identifier };
            let record = record_hash(identifier.text_in(&mut text).as_bytes());
            if identity(time, record) & (part.shares - 1) == part.share {
                rows.push((row, time, record));
            }
        }
        Ok(rows)
    }

    /// The first scan, which adds some event times to `sample`. `None` if the part is too large.
    async fn find_repeats(
        &self,
        part: &Part,
        bytes_max: usize,
        sample: &mut Vec<i64>,
    ) -> Result<Option<Versions>, Error> {
        let (mut batches, mut all) = (self.scan(part, Vec::new()).await?, Vec::new());
        while let Some(batch) = batches.try_next().await? {
            let rows = self.rows_of(&batch, part)?;
            sample.extend(rows.iter().step_by(64).map(|(_, time, _)| time.div_euclid(1_000)));
            all.extend(rows.into_iter().map(|(_, time, record)| identity(time, record)));
            if all.len() * HASH_BYTES > bytes_max {
                return Ok(None);
            }
        }
        all.sort_unstable();
        let repeats = || all.chunk_by(u64::eq).filter(|equal| equal.len() > 1);
        let fits = repeats().map(<[u64]>::len).sum::<usize>() * VERSION_BYTES <= bytes_max;
        Ok(fits.then(|| Versions { identities: repeats().map(|equal| equal[0]).collect(), ..Versions::default() }))
    }

    /// The second scan.
    async fn read_versions(&self, part: &Part, wanted: Wanted<'_>, versions: &mut Versions) -> Result<(), Error> {
        let (mut batches, mut found) =
            (self.scan(part, [self.provenance(wanted), vec![REVERTED_STAMP]].concat()).await?, Vec::new());
        let as_known = wanted == Wanted::EventsAsKnown;
        while let Some(batch) = batches.try_next().await? {
            let (events, position, reverted) =
                (EventColumns::of(&batch, as_known)?, self.positions(&batch), column(&batch, REVERTED_STAMP));
            for (row, time, record) in
                self.rows_of(&batch, part)?.into_iter().filter(|it| versions.identities.contains(&identity(it.1, it.2)))
            {
                let (event, reverted) = (events.event(row)?, number_at(reverted, row));
                if reverted.is_some() || (event.operation != Operation::Marker && event.source != Source::Restore) {
                    found.push(Version {
                        order: EventOrder { time, stamp: reverted.unwrap_or(event.version.stamp.0), record },
                        is_revert: reverted.is_some(),
                        known_from: if as_known { events.arrival(row, &event)?.0.cast_signed() } else { i64::MIN },
                        is_new: matches!(wanted, Wanted::RewrittenAfter(offsets) if granary_views::is_after(position(row), offsets)),
                    });
                }
            }
        }
        match wanted {
            Wanted::Events | Wanted::EventsAsKnown => versions.keep_winners(found),
            Wanted::RewrittenAfter(_) => versions.keep_rewritten(found),
        }
        Ok(())
    }

    /// Finds the place of a row in its change log.
    pub(super) fn positions<'a>(&'a self, batch: &'a RecordBatch) -> impl Fn(usize) -> Option<(ShardId, u64)> + 'a {
        let (streams, sequences) = (batch.column_by_name(STREAM), column(batch, SEQUENCE));
        move |row| {
            let Scalar::String(stream) = scalar_at(streams?, row)? else { return None };
            Some((*self.streams.get(stream)?, number_at(sequences, row)?))
        }
    }

    fn visit_batch(
        &self,
        batch: &RecordBatch,
        part: &Part,
        wanted: Wanted<'_>,
        versions: &mut Versions,
        visit: Visit<'_>,
    ) -> Result<u64, Error> {
        let inputs: Vec<_> =
            self.program.variables.iter().map(|variable| Arc::clone(column(batch, &variable.name))).collect();
        let evaluated = self.program.evaluate_arrays(&inputs, batch.num_rows())?;
        let (computed, position, mut buffer) =
            (ViewColumns::new(&self.view, &self.layout, &evaluated), self.positions(batch), Vec::new());
        let events = EventColumns::of(batch, wanted == Wanted::EventsAsKnown)?;
        for (row, time, record) in self.rows_of(batch, part)? {
            let stored = events.event(row)?;
            if stored.operation == Operation::Marker || stored.source == Source::Restore {
                continue;
            }
            let (order, entity) = (EventOrder { time, stamp: stored.version.stamp.0, record }, computed.entity(row));
            let event = granary_windows::Event { order, values: computed.values(row, &mut buffer) };
            let found = entity.as_deref().filter(|_| stored.operation == Operation::Put).map(|entity| TableEvent {
                entity,
                event,
                position: position(row),
            });
            let mut visit = |cut_offs: &Range<i64>| found.map_or(Ok(()), |found| visit(found, cut_offs));
            match (
                versions.identities.contains(&identity(time, record)).then(|| versions.standing.get_mut(&order)),
                wanted,
            ) {
                (None, Wanted::Events) | (Some(Some(_)), Wanted::RewrittenAfter(_)) => visit(&ALWAYS)?,
                (None, Wanted::EventsAsKnown) => visit(&(events.arrival(row, &stored)?.0.cast_signed()..i64::MAX))?,
                (None, Wanted::RewrittenAfter(_)) | (Some(None), _) => {}
                (Some(Some(standing)), _) => {
                    let content =
                        found.map_or(0, |it| xxh3_64_with_seed(it.event.values, record_hash(it.entity.as_bytes())));
                    match standing.visited.replace(content) {
                        None => standing.cut_offs.iter().try_for_each(visit)?,
                        Some(other) if other == content => {}
                        Some(_) => return Err(self.tie(batch, row, stored.version.event_time)),
                    }
                }
            }
        }
        Ok(evaluated.errors)
    }

    fn tie(&self, batch: &RecordBatch, row: usize, event_time: granary_types::EventTime) -> Error {
        let identifier = scalar_at(column(batch, &self.identifier), row).map(Scalar::text).unwrap_or_default();
        super::Error::Undecidable(granary_offline_store::Error::RowsTied { identifier, event_time }).into()
    }
}

fn column<'a>(batch: &'a RecordBatch, name: &str) -> &'a ArrayRef {
    batch.column_by_name(name).expect("the scan has selected the column")
}

fn number_at(numbers: &dyn Array, row: usize) -> Option<u64> {
    if let Scalar::Integral(number) = scalar_at(numbers, row)? { Some(number.cast_unsigned()) } else { None }
}
