//! Reads a sample of a serving log, joins it with the history, and counts the differences.
//!
//! The sample is a temporary file. A join keeps the order of its rows, so only one flag for each value stays in memory.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, RecordBatch, make_comparator};
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, TimestampMicrosecondType};
use datafusion::common::ScalarValue;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use datafusion::prelude::{ident, lit};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use granary_catalog::ServiceVersion;
use granary_proto::convert::expression_from_wire;
use granary_proto::v1::{Skew, SkewCause, SkewReport, TrainingSetOptions};
use granary_types::serving_log::{CONSISTENCY, CUT_OFF, FOUND, LINEARIZABLE, LOG_ID, SERVED_AT, ServingLog};
use granary_types::{ApiError, FeatureGroup, FeatureOrdinal};

use super::METHOD;
use super::causes::{Cause, Difference, InputRecord, Source};
use crate::Error;
use crate::joins::{JoinPlan, JoinedGroup, PointInTimeJoinExec, ResultColumns, joined_groups, joins_of};
use crate::service::Inner;
use crate::spool::{Spool, SpooledRows};
use crate::sql::Session;

/// About the most rows of a sample, and the most bytes that the evidence about them takes.
const ROWS_MAX: usize = 100_000;
const EVIDENCE_BYTES_MAX: usize = 32 << 20;
/// A write that was accepted this long before a read may still have been in flight.
const IN_FLIGHT_NANOS: i64 = 1_000_000_000;
/// The column of the sample that is so much earlier than the read.
const EARLIER: &str = "granary_earlier";

/// The measurement of one log.
struct Comparison<'a> {
    inner: &'a Inner,
    session: &'a Session,
    version: &'a ServiceVersion,
    log: &'a Arc<FeatureGroup>,
    layout: &'a ServingLog,
    /// For each selection.
    sources: Vec<Source>,
    /// The log's features that the model gets, in their order, each with what it is read or computed from.
    outputs: Vec<(FeatureOrdinal, Vec<Input>)>,
}

/// A selection that an output depends on.
struct Input {
    selection: usize,
    /// The features that an expression reads, by their indexes among the features of all selections. Empty if the output depends on
    /// no other selection.
    features: Vec<usize>,
}

/// Which events a join sees. `causes` says what each join is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Knowledge {
    Training,
    Known,
    Earlier,
    Uncorrected,
}

/// What one join says about the sample. The inner lists have one element for each row.
struct Joined {
    /// For each output, whether the join has the served value.
    is_same: Vec<Vec<bool>>,
    /// For each selection, the event time of the joined record; empty for a window view.
    event_times: Vec<Vec<Option<i64>>>,
    /// For each output and each of its inputs, a hash of the [`Input::features`]; empty if there are none.
    input_hashes: Vec<Vec<Vec<u64>>>,
}

/// The counts of a feature, or of whole rows.
#[derive(Default, Clone)]
struct Tally {
    compared: u64,
    differing: u64,
    causes: BTreeMap<Cause, (u64, String)>,
}

/// Compares the rows of a log that were served in `period`, which is in microseconds since the Unix epoch.
pub(super) fn compare<'a>(
    inner: &'a Inner,
    session: &'a Session,
    (version, log): (&'a ServiceVersion, &'a Arc<FeatureGroup>),
    period: Range<i64>,
) -> BoxFuture<'a, Result<SkewReport, Error>> {
    Box::pin(async move {
        let comparison = Comparison::new(inner, session, version, log).await?;
        let rows_max = ROWS_MAX.min(EVIDENCE_BYTES_MAX / comparison.row_bytes());
        let (logged_rows, sample) = comparison.sample(&period, rows_max).await?;
        let _memory = session.reserve_memory("skew", logged_rows.min(rows_max) * comparison.row_bytes())?;
        let training = comparison.join(&sample, Knowledge::Training).await?;
        let (total, tallies) = if training.is_same.iter().flatten().all(|is_same| *is_same) {
            comparison.count(&sample, [&training; 4])?
        } else {
            let known = comparison.join(&sample, Knowledge::Known).await?;
            let earlier = comparison.join(&sample, Knowledge::Earlier).await?;
            let uncorrected = match comparison.sources.iter().any(|source| source.is_window_view()) {
                true => &comparison.join(&sample, Knowledge::Uncorrected).await?,
                false => &known,
            };
            comparison.count(&sample, [&training, &known, &earlier, uncorrected])?
        };
        let named =
            |(tally, (feature, _)): (Tally, &(FeatureOrdinal, Vec<Input>))| tally.into_skew(comparison.name(*feature));
        Ok(SkewReport {
            feature_service: comparison.layout.reference(),
            since_us: period.start,
            until_us: period.end,
            computed_at_us: inner.runtime.now_micros(),
            logged_rows: logged_rows as u64,
            total: Some(total.into_skew("")),
            features: tallies.into_iter().zip(&comparison.outputs).map(named).collect(),
        })
    })
}

impl<'a> Comparison<'a> {
    async fn new(
        inner: &'a Inner,
        session: &'a Session,
        version: &'a ServiceVersion,
        log: &'a Arc<FeatureGroup>,
    ) -> Result<Self, Error> {
        let (layout, catalog) = (log.serving_log.as_deref().expect("it is a log"), session.access().visible());
        let (mut groups, mut outputs) = (Vec::new(), Vec::new());
        for (index, selection) in layout.selections.iter().enumerate() {
            groups.push(catalog.group_by_id(selection.group).ok_or_else(|| catalog.unknown_group(&log.name))?);
            let input = || Input { selection: index, features: Vec::new() };
            outputs.extend(selection.features.iter().map(|(_, of_log)| (*of_log, vec![input()])));
        }
        let computed = version.statement.iter().flat_map(|statement| &statement.computed_features);
        for (feature, of_log) in computed.zip(&layout.computed_features) {
            let variables = expression_from_wire(&feature.expression.clone().unwrap_or_default())?.variables;
            let (mut inputs, mut first) = (Vec::new(), 0);
            for (index, (selection, group)) in version.selections.iter().zip(&groups).enumerate() {
                let columns = variables.iter().filter_map(|it| selection.selected(group).column_of(it));
                let features: Vec<_> = columns.map(|column| first + column).collect();
                inputs.extend((!features.is_empty()).then_some(Input { selection: index, features }));
                first += selection.features.len();
            }
            if let [only] = &mut inputs[..] {
                only.features.clear();
            }
            outputs.push((*of_log, inputs));
        }
        outputs.sort_unstable_by_key(|(feature, _)| *feature);
        let mut sources = Vec::new();
        for group in groups {
            sources.push(source_of(session, group).await?);
        }
        Ok(Self { inner, session, version, log, layout, sources, outputs })
    }

    fn name(&self, feature: FeatureOrdinal) -> &'a str {
        &self.log.schema.features()[usize::from(feature.0)].name
    }

    /// The memory of the evidence about one row.
    fn row_bytes(&self) -> usize {
        let hashes = self.outputs.iter().flat_map(|(_, inputs)| inputs).filter(|it| !it.features.is_empty()).count();
        4 * (self.outputs.len() + size_of::<Option<i64>>() * self.sources.len() + size_of::<u64>() * hashes)
    }

    /// Returns the number of rows in the period, and about `rows_max` of them. The sample has the features of the log in their
    /// order, then [`EARLIER`], and then the request inputs under their own names.
    fn sample(&self, period: &Range<i64>, rows_max: usize) -> BoxFuture<'_, Result<(usize, SpooledRows), Error>> {
        let time = |micros| lit(ScalarValue::TimestampMicrosecond(Some(micros), Some("UTC".into())));
        let served_at = ident(self.name(SERVED_AT));
        let is_in_period = served_at.clone().gt_eq(time(period.start)).and(served_at.clone().lt(time(period.end)));
        let features = self.log.schema.features().iter().map(|it| ident(&it.name).alias(column(it.ordinal)));
        let mut columns: Vec<_> = features.collect();
        columns.push((served_at - lit(ScalarValue::new_interval_mdn(0, 0, IN_FLIGHT_NANOS))).alias(EARLIER));
        let inputs = self.version.statement.iter().flat_map(|statement| &statement.request_inputs);
        columns.extend(
            inputs.zip(&self.layout.request_inputs).map(|(it, of_log)| ident(self.name(*of_log)).alias(&it.name)),
        );
        Box::pin(async move {
            let table = self.session.table(self.log, None).await?.provider;
            let mut rows = self.session.read(table)?.filter(is_in_period)?;
            let count = rows.clone().count().await?;
            if count > rows_max {
                // The ids are uniformly random, and files are sorted by them.
                let end = format!("{:016x}", u64::MAX / count as u64 * rows_max as u64);
                rows = rows.filter(ident(self.name(LOG_ID)).lt(lit(end)))?.limit(0, Some(2 * rows_max))?;
            }
            let mut batches = rows.select(columns)?.execute_stream().await?;
            let mut file = Spool::create(self.session.temporary_file()?, batches.schema())?;
            while let Some(batch) = batches.try_next().await? {
                file.write(&batch)?;
            }
            Ok((count, file.finish()?))
        })
    }

    /// The joins of the service, by the keys in the sample, and then a join of the event times for each stored group.
    fn joined_groups(&self, knowledge: Knowledge) -> Result<Vec<JoinedGroup>, ApiError> {
        let (access, feature_service) = (self.session.access(), self.layout.service.clone());
        let options =
            TrainingSetOptions { feature_service, feature_service_version: self.layout.version, ..Default::default() };
        let (_, mut joins) = joins_of(access.caller(), access.visible(), &options)?;
        for (join, logged) in joins.iter_mut().zip(&self.layout.selections) {
            join.spine_key_column = logged.keys.iter().copied().map(column).collect::<Vec<_>>().join("+");
        }
        let mut groups =
            joined_groups(access, &joins, knowledge != Knowledge::Training, self.inner.settings.joins_max)?;
        if knowledge == Knowledge::Uncorrected {
            groups.iter_mut().for_each(JoinedGroup::include_late_events_in_windows);
        }
        let stored = groups.iter().enumerate().filter(|(_, joined)| joined.group.view.is_none());
        let event_times: Vec<_> = stored.map(|(index, joined)| joined.event_times(event_time_column(index))).collect();
        groups.extend(event_times);
        Ok(groups)
    }

    fn join<'b>(&'b self, sample: &'b SpooledRows, knowledge: Knowledge) -> BoxFuture<'b, Result<Joined, Error>> {
        Box::pin(async move {
            let (spine, groups) = (sample.scan()?, self.joined_groups(knowledge)?);
            let cut_off = if knowledge == Knowledge::Earlier { EARLIER.to_owned() } else { column(CUT_OFF) };
            let environment = Arc::clone(&self.inner.joins);
            let mut plan = JoinPlan::open(environment, self.session.clone(), METHOD, groups, cut_off).await?;
            plan.name_features(&spine.schema());
            let plan = Arc::new(plan.with_statement(self.version.statement.as_deref().cloned())?);
            let (result, first_output) = (ResultColumns::of(&plan, &spine.schema())?, spine.schema().fields().len());
            let mut batches = self.session.execute(Arc::new(PointInTimeJoinExec::of_joined_rows(spine, plan)?))?;
            let mut joined = Joined {
                is_same: vec![Vec::new(); self.outputs.len()],
                event_times: vec![Vec::new(); self.sources.len()],
                input_hashes: self.outputs.iter().map(|(_, inputs)| vec![Vec::new(); inputs.len()]).collect(),
            };
            while let Some(rows) = batches.try_next().await? {
                let values = result.convert(&rows)?;
                let trained = self.outputs.iter().zip(&values.columns()[first_output..]);
                for (is_same, ((feature, _), trained)) in joined.is_same.iter_mut().zip(trained) {
                    is_same.extend(equal_values(logged(&rows, *feature), trained)?);
                }
                for (index, times) in joined.event_times.iter_mut().enumerate() {
                    let column = rows.column_by_name(&event_time_column(index));
                    times.extend(column.into_iter().flat_map(|it| it.as_primitive::<TimestampMicrosecondType>()));
                }
                let inputs = self.outputs.iter().flat_map(|(_, inputs)| inputs);
                for (hashes, input) in joined.input_hashes.iter_mut().flatten().zip(inputs) {
                    hashes.extend(input.hashes(result.features(&rows))?);
                }
            }
            Ok(joined)
        })
    }

    /// Returns the counts of whole rows, and those of each output.
    fn count(&self, sample: &SpooledRows, joins: [&Joined; 4]) -> Result<(Tally, Vec<Tally>), Error> {
        let (mut total, mut tallies, mut first) = (Tally::default(), vec![Tally::default(); self.outputs.len()], 0);
        for rows in sample.read()? {
            let rows = with_plain_texts(&rows?, self.layout)?;
            for row in 0..rows.num_rows() {
                let evidence = Evidence { comparison: self, rows: &rows, row, joins, index: first + row };
                let (id, mut causes) = (logged(&rows, LOG_ID).as_string::<i32>().value(row), Vec::new());
                for (output, tally) in tallies.iter_mut().enumerate().filter(|(output, _)| evidence.is_served(*output))
                {
                    let cause = evidence.cause(output);
                    tally.add(cause.as_slice(), id);
                    causes.extend(cause.filter(|cause| !causes.contains(cause)));
                }
                total.add(&causes, id);
            }
            first += rows.num_rows();
        }
        Ok((total, tallies))
    }
}

impl Input {
    /// For each row, a hash of the input's features. `features` are the columns of all selections.
    fn hashes(&self, features: &[ArrayRef]) -> Result<Vec<u64>, Error> {
        let mut hashes = vec![0; self.features.first().map_or(0, |index| features[*index].len())];
        create_hashes(self.features.iter().map(|index| &features[*index]), &RandomState::default(), &mut hashes)?;
        Ok(hashes)
    }
}

/// All that is known about one row of the sample.
struct Evidence<'a> {
    comparison: &'a Comparison<'a>,
    rows: &'a RecordBatch,
    /// Its index in `rows`, and in the whole sample.
    row: usize,
    index: usize,
    /// In the order of [`Knowledge`].
    joins: [&'a Joined; 4],
}

impl Evidence<'_> {
    /// False if the read had fewer keys for the output's selection than for another.
    fn is_served(&self, output: usize) -> bool {
        let selections = &self.comparison.layout.selections;
        self.comparison.outputs[output].1.iter().all(|it| self.text(selections[it.selection].status()).is_some())
    }

    /// `None` if the training set has the served value.
    fn cause(&self, output: usize) -> Option<Cause> {
        let [is_as_training, is_as_known, is_as_earlier, is_as_uncorrected] =
            self.joins.map(|it| it.is_same[output][self.index]);
        if is_as_training {
            return None;
        }
        let difference = Difference {
            served_at_us: self.time(SERVED_AT).unwrap_or(0),
            cut_off_us: self.time(CUT_OFF).unwrap_or(0),
            is_linearizable: self.text(CONSISTENCY) == Some(LINEARIZABLE),
            is_as_known,
            is_as_earlier,
            is_as_uncorrected,
        };
        Some(difference.cause((0..self.comparison.outputs[output].1.len()).map(|input| self.record(output, input))))
    }

    fn record(&self, output: usize, input: usize) -> InputRecord {
        let index = self.comparison.outputs[output].1[input].selection;
        let [training_hash, known_hash, ..] = self.joins.map(|it| it.input_hashes[output][input].get(self.index));
        let selection = &self.comparison.layout.selections[index];
        let served = self.time(selection.event_time()).filter(|_| self.text(selection.status()) == Some(FOUND));
        let [training, known, earlier, _] =
            self.joins.map(|it| it.event_times[index].get(self.index).copied().flatten());
        InputRecord {
            source: self.comparison.sources[index],
            has_changed: training_hash != known_hash,
            served,
            training,
            known,
            earlier,
        }
    }

    fn time(&self, feature: FeatureOrdinal) -> Option<i64> {
        let times = logged(self.rows, feature).as_primitive::<TimestampMicrosecondType>();
        times.is_valid(self.row).then(|| times.value(self.row))
    }

    fn text(&self, feature: FeatureOrdinal) -> Option<&str> {
        let texts = logged(self.rows, feature).as_string::<i32>();
        texts.is_valid(self.row).then(|| texts.value(self.row))
    }
}

impl Tally {
    /// Counts a row, which differs if it has `causes`.
    fn add(&mut self, causes: &[Cause], log_id: &str) {
        self.compared += 1;
        self.differing += u64::from(!causes.is_empty());
        for cause in causes {
            self.causes.entry(*cause).or_insert_with(|| (0, log_id.to_owned())).0 += 1;
        }
    }

    fn into_skew(self, name: &str) -> Skew {
        let cause = |(cause, (rows, example_log_id)): (Cause, (u64, String))| SkewCause {
            cause: cause.name().to_owned(),
            rows,
            example_log_id,
        };
        let mut causes: Vec<_> = self.causes.into_iter().map(cause).collect();
        causes.sort_by_key(|cause| std::cmp::Reverse(cause.rows));
        Skew { name: name.to_owned(), compared_rows: self.compared, differing_rows: self.differing, causes }
    }
}

async fn source_of(session: &Session, group: &Arc<FeatureGroup>) -> Result<Source, Error> {
    if group.view.is_none() {
        return Ok(if group.schedule.is_some() { Source::ScheduledView } else { Source::Group });
    }
    let purged_at_us = match session.table(&session.access().source_of(group)?, None).await?.table {
        Some(table) => table.erased_at_us().await?,
        None => None,
    };
    Ok(Source::WindowView { purged_at_us })
}

/// The name of a feature of the log in the sample. No feature of a service can have that name.
fn column(feature: FeatureOrdinal) -> String {
    format!("granary_logged_{}", feature.0)
}

fn event_time_column(selection: usize) -> String {
    format!("granary_event_time_{selection}")
}

fn logged(rows: &RecordBatch, feature: FeatureOrdinal) -> &ArrayRef {
    rows.column(feature.0.into())
}

/// The same rows, in which the texts that [`Evidence`] reads have the type Utf8.
fn with_plain_texts(rows: &RecordBatch, layout: &ServingLog) -> Result<RecordBatch, Error> {
    let mut columns = rows.columns().to_vec();
    for feature in layout.selections.iter().map(|selection| selection.status()).chain([LOG_ID, CONSISTENCY]) {
        columns[usize::from(feature.0)] = cast(logged(rows, feature), &DataType::Utf8)?;
    }
    Ok(RecordBatch::try_from_iter(rows.schema_ref().fields().iter().map(|field| field.name()).zip(columns))?)
}

/// For each row, whether both columns have the same value. Two nulls are the same.
fn equal_values(served: &ArrayRef, trained: &ArrayRef) -> Result<Vec<bool>, Error> {
    let trained = cast(trained, served.data_type())?;
    let compare = make_comparator(served.as_ref(), trained.as_ref(), SortOptions::default())?;
    Ok((0..served.len()).map(|row| compare(row, row).is_eq()).collect())
}
