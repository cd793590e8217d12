//! Turns the start of a run into offsets, and finds out whether the topic is still that of the previous run.

use std::collections::BTreeMap;
use std::time::Duration;

use granary_catalog::SOURCE_PARTITIONS_MAX;
use granary_proto::SourceStart;
use granary_proto::internal::change_source::Change;
use granary_proto::v1::SourceRun;
use granary_types::{Error, ErrorKind};

use crate::dead_letter_queue::{Copies, RejectedGroup};
use crate::encoder::Definitions;
use crate::halt::Halt;
use crate::kafka::member::Sample;
use crate::kafka::partitions::Partitions;
use crate::runner::Runner;

const NEW_TOPIC_RUNS_MAX: usize = 100;
/// So many partitions are asked for a rejected message, and each may take so long.
const PROBES_MAX: usize = 4;
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Records in the catalog at which offsets a run begins. The first consumer to do so decides for all.
pub(crate) async fn fix_start(runner: &Runner, definitions: &Definitions) -> Result<Halt, Halt> {
    let (source, runtime) = (&definitions.source, &runner.context.runtime);
    let start = SourceStart::parse(&source.run().start)?;
    let time_ms = if let SourceStart::Time(time_ms) = start { Some(time_ms) } else { None };
    if time_ms.is_some_and(|time_ms| time_ms > runtime.now_millis().cast_signed()) {
        return Err(
            Error::new(ErrorKind::Unavailable, format!("the start {} is in the future", source.run().start)).into()
        );
    }
    let sample = runner.member.sample_after(runtime.instant(), time_ms).await;
    check_partition_count(&sample)?;
    let start_offsets = match (&sample.at_time, start) {
        (Some((_, offsets)), _) => offsets,
        (None, SourceStart::End) => &sample.ends,
        (None, _) => &sample.begins,
    };
    let mut run =
        SourceRun { start_offsets: start_offsets.clone(), topic_id: sample.topic_id.clone(), ..source.run().clone() };
    if run.number > 1 && !is_same_topic(runner, definitions, &sample).await? {
        run.new_topic_runs.push(run.number);
        run.new_topic_runs.drain(..run.new_topic_runs.len().saturating_sub(NEW_TOPIC_RUNS_MAX));
    }
    match runner.context.router.record_source_change(source.id, Change::SetStart(run)).await {
        Err(error) if error.kind != ErrorKind::Conflict => Err(error.into()),
        _ => Ok(Halt::Changed),
    }
}

pub(crate) fn check_partition_count(sample: &Sample) -> Result<(), Halt> {
    match sample.ends.len() {
        ..=SOURCE_PARTITIONS_MAX => Ok(()),
        count => Err(Halt::Stop(format!(
            "the topic of a source has at most {SOURCE_PARTITIONS_MAX} partitions: count={count}"
        ))),
    }
}

/// Whether the topic is known to be that of the previous run: by its id, or else because Kafka still has a rejected message.
async fn is_same_topic(runner: &Runner, definitions: &Definitions, sample: &Sample) -> Result<bool, Error> {
    let previous_id = &definitions.source.run().topic_id;
    if !previous_id.is_empty() && !sample.topic_id.is_empty() {
        return Ok(*previous_id == sample.topic_id);
    }
    let probes = last_rejected(runner, definitions, sample).await?;
    let (connection, group) = (runner.connection.clone(), runner.group.clone());
    let topic = definitions.source.definition().topic.clone();
    let is_any_there = runner.context.runtime.blocking(move || {
        for rejected in probes.iter().map(Copies::last) {
            let partitions =
                Partitions::open(&connection, &group, &topic, [(rejected.id.partition, rejected.id.offset)])?;
            if partitions.first(rejected.id.offset, PROBE_TIMEOUT)?.is_some_and(|message| rejected.is_of(&message)) {
                return Ok(true);
            }
        }
        Ok(false)
    });
    is_any_there
        .await
        .map_err(|error| Error::new(ErrorKind::Internal, format!("read rejected messages again: {error}")))?
}

/// The last rejected message of some partitions, among the messages of the previous run's topic at offsets that Kafka has now.
async fn last_rejected(runner: &Runner, definitions: &Definitions, sample: &Sample) -> Result<Vec<Copies>, Error> {
    let (group, run) = (RejectedGroup::new(&runner.context.router, definitions), definitions.source.run());
    let mut last = BTreeMap::new();
    for place in group.list().await? {
        let (id, partition) = (place[0], place[0].partition as usize);
        let offsets =
            sample.begins.get(partition).zip(sample.ends.get(partition)).map_or(0..0, |(begin, end)| *begin..*end);
        if run.runs_of_same_topic(run.number).contains(&id.run) && offsets.contains(&id.offset) {
            last.insert(partition, vec![id]);
        }
    }
    group.read(&Vec::from_iter(last.into_values().take(PROBES_MAX))).await
}
