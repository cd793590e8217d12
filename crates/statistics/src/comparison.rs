//! Compares a group with one baseline, like with like: puts with the puts that the training set was joined from, and the reads of a
//! service with the rows of its training set.

use std::collections::{BTreeMap, HashMap};

use granary_drift::{Detector, Row, Value, Verdict, percent};
use granary_proto::internal::{RowSample, SampledRow, SampledValue, TrainingSample};
use granary_proto::v1::Drift;
use granary_types::{Feature, FeatureGroup, FeatureOrdinal, FeatureType};

use crate::HOUR_US;
use crate::baselines::{Baseline, Reader};
use crate::sample::{compared, is_measured};
use crate::served::{ServedRows, ServedSample};

type Verdicts = BTreeMap<FeatureOrdinal, Verdict>;

/// The result of one comparison of a feature.
pub(crate) struct Judged {
    pub(crate) feature: FeatureOrdinal,
    pub(crate) drift: Drift,
    pub(crate) is_about_nulls: bool,
}

/// A baseline with its sample.
pub(crate) struct Comparison<'a> {
    pub(crate) group: &'a FeatureGroup,
    pub(crate) baseline: &'a Baseline,
    pub(crate) sample: &'a TrainingSample,
}

impl Comparison<'_> {
    /// Judges the `puts` that were written from `since_us` on.
    pub(crate) fn written(&self, puts: &[SampledRow], since_us: i64) -> Vec<Judged> {
        let rows = rows_of(puts);
        let values = |feature: FeatureOrdinal| {
            puts.iter()
                .map(|row| compared(row.values.get(usize::from(feature.0)), self.group.is_key(feature)))
                .collect()
        };
        let starts_us = likely_onsets(&rows).map(|start_us| start_us.max(since_us));
        self.drifts(self.judge(self.sample.written.as_ref(), &rows, &starts_us, values), false, "")
    }

    pub(crate) fn served(&self, served: &ServedSample, readers: &[Reader]) -> Vec<Judged> {
        let is_of_service = !self.baseline.service.is_empty();
        let own: Vec<_> = readers.iter().filter(|it| is_of_service && it.service == self.baseline.service).collect();
        if own.iter().all(|reader| served.of_reader(reader.id).next().is_none()) {
            let reads = served.records.iter().filter(|read| !is_of_service || read.reader == 0);
            let prefix = if is_of_service { "in direct reads, " } else { "" };
            return self.drifts(self.judge_unknown_reader(&ServedRows::new(self.group, reads)), true, prefix);
        }
        let of_reader = |reader: &Reader| {
            let reads = ServedRows::new(self.group, served.of_reader(reader.id));
            let prefix = if reader.role.is_empty() { String::new() } else { format!("for {}, ", reader.role) };
            self.drifts(self.judge_reads(self.sample.joined.get(&reader.selection), &reads), true, &prefix)
        };
        own.into_iter().flat_map(of_reader).collect()
    }

    /// A model may read without its service, as with boto3, but so may a job that reads all records. So such reads have drifted only if they
    /// are neither like the labels nor like the table.
    fn judge_unknown_reader(&self, reads: &ServedRows<'_>) -> Verdicts {
        let mut nearest = Verdicts::new();
        for (feature, verdict) in self.sample.joined.values().flat_map(|it| self.judge_reads(Some(it), reads)) {
            if nearest.get(&feature).is_none_or(|other| verdict.ratio < other.ratio) {
                nearest.insert(feature, verdict);
            }
        }
        if nearest.values().any(|verdict| verdict.change.is_some()) {
            let of_table = self.judge_reads(self.sample.written.as_ref(), reads);
            for (feature, verdict) in of_table.into_iter().filter(|(_, verdict)| verdict.change.is_none()) {
                nearest.entry(feature).and_modify(|other| *other = verdict);
            }
        }
        nearest
    }

    fn judge_reads(&self, reference: Option<&RowSample>, reads: &ServedRows<'_>) -> Verdicts {
        let rows = reads.0.iter().map(|(read, record, _)| Row {
            record: *record,
            version: read.event_seconds,
            time_us: read.read_at_us,
            seen_us: read.read_at_us,
            ..Row::default()
        });
        let rows: Vec<_> = rows.collect();
        let features = reference.into_iter().flat_map(|it| self.features(it)).map(|(_, feature)| feature.ordinal);
        let values: HashMap<_, Vec<SampledValue>> = features.map(|it| (it, reads.values(self.group, it))).collect();
        let values = |feature| values[&feature].iter().map(|value| compared(Some(value), false)).collect();
        let mut verdicts = self.judge(reference, &rows, &likely_onsets(&rows), values);
        verdicts.retain(|feature, _| is_measured(self.group, *feature));
        let without_record = reads.0.iter().filter(|(_, _, row)| row.is_none()).count();
        let changes = verdicts.values_mut().filter_map(|verdict| verdict.change.as_mut());
        for change in changes.filter(|change| change.is_about_nulls && without_record > 0) {
            let share = percent(without_record as f64 / reads.0.len() as f64);
            change.sentence += &format!("; in {share} of the reads the record was not found or had expired");
        }
        verdicts
    }

    fn judge<'v>(
        &self,
        reference: Option<&RowSample>,
        rows: &[Row<'_>],
        starts_us: &[i64],
        values: impl Fn(FeatureOrdinal) -> Vec<Value<'v>>,
    ) -> Verdicts {
        let Some(reference) = reference else { return Verdicts::new() };
        let timed = &reference.sampled[reference.sampled.partition_point(|row| row.time_us.is_none())..];
        let reference_rows = rows_of(timed);
        let Some(detector) = Detector::new(&reference_rows, rows, starts_us) else { return Verdicts::new() };
        let judge = |(column, feature): (usize, &Feature)| {
            let earlier: Vec<_> = timed.iter().map(|row| compared(row.values.get(column), false)).collect();
            (feature.ordinal, detector.judge(&earlier, &values(feature.ordinal)))
        };
        self.features(reference).map(judge).collect()
    }

    /// The features of a sample that are compared, each with its column.
    fn features(&self, sample: &RowSample) -> impl Iterator<Item = (usize, &Feature)> {
        let feature = |(column, ordinal): (usize, &u32)| {
            Some((column, self.group.schema.by_ordinal(FeatureOrdinal(*ordinal as u16))?))
        };
        let can_drift = |it: &Feature| {
            is_measured(self.group, it.ordinal) || (it.kind == FeatureType::String && self.group.is_key(it.ordinal))
        };
        let all = sample.ordinals.iter().enumerate().filter_map(feature);
        all.filter(move |(_, it)| can_drift(it) && !self.baseline.ignored.contains(&it.name))
    }

    fn drifts(&self, verdicts: Verdicts, is_served: bool, prefix: &str) -> Vec<Judged> {
        let drift = |feature, Verdict { ratio, change }| Drift {
            drifted: change.is_some(),
            is_served,
            training_set: self.baseline.training_set.clone(),
            feature_service: self.baseline.service.clone(),
            ratio,
            sentence: change.as_ref().map(|it| format!("{prefix}{}", it.sentence)).unwrap_or_default(),
            since_us: change.as_ref().map(|it| it.since_us),
            principals: change.map(|it| it.principals).unwrap_or_default(),
            only_nulls: self
                .group
                .schema
                .by_ordinal(feature)
                .is_some_and(|it| it.kind == FeatureType::Timestamp && it.collection.is_none()),
        };
        let judged = |(feature, verdict): (FeatureOrdinal, Verdict)| {
            let is_about_nulls = verdict.change.as_ref().is_some_and(|change| change.is_about_nulls);
            Judged { feature, drift: drift(feature, verdict), is_about_nulls }
        };
        verdicts.into_iter().map(judged).collect()
    }
}

fn rows_of(sample: &[SampledRow]) -> Vec<Row<'_>> {
    let rows = sample.iter().map(|row| Row {
        record: row.record,
        version: row.time_us(),
        time_us: row.time_us(),
        seen_us: row.written_us,
        principal: &row.principal,
        level: row.level,
        level_max: row.level_max,
    });
    rows.collect()
}

/// The times from which on rows are judged: the beginning, the last hour, and the first write of the newest writer.
fn likely_onsets(rows: &[Row<'_>]) -> [i64; 3] {
    let mut first_writes = HashMap::new();
    for row in rows {
        let first_us = first_writes.entry(row.principal).or_insert(row.seen_us);
        *first_us = row.seen_us.min(*first_us);
    }
    let last_us = rows.iter().map(|row| row.seen_us).max().unwrap_or(0);
    [i64::MIN, last_us - HOUR_US, first_writes.into_values().max().unwrap_or(0)]
}
