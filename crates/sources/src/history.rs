//! Asks a query service whether a replay would replace a later write.
//!
//! Between two writes with the same record and event time the later write wins, and in a group without event times every later
//! write wins. The online store only knows the newest event of a record, so only the table can answer.

use std::ops::RangeInclusive;

use arrow::array::{AsArray, RecordBatch};
use arrow::datatypes::Int64Type;
use arrow::ipc::reader::StreamReader;
use granary_proto::v1::jobs_client::JobsClient;
use granary_proto::v1::query_client::QueryClient;
use granary_proto::v1::{Job, JobKind, ListJobsRequest, SqlRequest, WaitForOfflineRequest};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, FeatureGroup, FeatureType, Write};

const FLUSH_TIMEOUT_MS: u32 = 60_000;

/// The write of a rejected message.
pub(crate) struct Candidate<'a> {
    pub(crate) write: &'a Write,
    /// Other writes are later if they came after this time, in microseconds since the Unix epoch.
    pub(crate) time_us: i64,
    /// The runs whose offsets can be compared with the offset of the message.
    pub(crate) runs: RangeInclusive<u32>,
}

/// What the table has of the writes that compete with the write of a rejected message.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Rivals {
    /// The highest write stamp, in microseconds since the Unix epoch.
    pub(crate) last_stamp_us: i64,
    /// Whether a rival came after the message: by its offset if it is from the same partition, and otherwise by its stamp.
    pub(crate) is_any_later: bool,
}

/// A load has the write stamps of its beginning, and the table has its rows only at its end.
pub(crate) async fn check_no_load(service: &Channel, group: &FeatureGroup) -> Result<(), Error> {
    let request = ListJobsRequest { feature_group: group.name.clone(), only_running: true, limit: u32::MAX };
    let response = JobsClient::new(service.clone()).list_jobs(request).await;
    let jobs = response.map_err(|status| failure(status.message()))?.into_inner().jobs;
    match jobs.iter().find(|job| job.kind() == JobKind::Load) {
        Some(Job { id, .. }) => Err(Error::invalid(format!(
            "the message might replace a row of the load {id}, which was running: replay again when that job has ended"
        ))),
        None => Ok(()),
    }
}

/// Waits until the table has all acknowledged writes.
pub(crate) async fn wait_for_table(service: &Channel, group: &FeatureGroup) -> Result<(), Error> {
    let request =
        WaitForOfflineRequest { feature_group: group.name.clone(), timeout_ms: FLUSH_TIMEOUT_MS, ..Default::default() };
    let response = QueryClient::new(service.clone()).wait_for_offline(request).await;
    match response.map_err(|status| failure(status.message()))?.get_ref().caught_up {
        true => Ok(()),
        false => Err(failure("the table is behind its change logs")),
    }
}

/// The rivals of each write.
pub(crate) async fn rivals(
    service: &Channel,
    group: &FeatureGroup,
    writes: &[Candidate<'_>],
) -> Result<Vec<Rivals>, Error> {
    let mut rivals = vec![Rivals::default(); writes.len()];
    for batch in run(service, query(group, writes)).await? {
        let [indexes, stamps, later] = [0, 1, 2].map(|it| batch.column(it).as_primitive::<Int64Type>());
        for row in 0..batch.num_rows() {
            rivals[indexes.value(row) as usize] =
                Rivals { last_stamp_us: stamps.value(row) / 1_000, is_any_later: later.value(row) > 0 };
        }
    }
    Ok(rivals)
}

/// Whether a later run has written the message of each write. Only the write id tells, because that run's definition may have given the
/// message another record or event time.
pub(crate) async fn written_by_later_runs(
    service: &Channel,
    group: &FeatureGroup,
    writes: &[Candidate<'_>],
) -> Result<Vec<bool>, Error> {
    let ids = Vec::from_iter(writes.iter().map(|it| format!("{:032x}", it.write.id.0)));
    let Some(first) = ids.iter().min() else { return Ok(Vec::new()) };
    let row = |(index, (id, it)): (usize, (&String, &Candidate<'_>))| {
        format!("({index}, '{id}', '{:04x}')", *it.runs.end() as u16)
    };
    let sql = format!(
        r#"SELECT DISTINCT m.number FROM "{}" h JOIN (VALUES {}) m (number, id, last_run)
             ON substr(h.granary_write_id, 13) = substr(m.id, 13)
           WHERE h.granary_write_id BETWEEN '{first}' AND '{first:.8}g' AND h.granary_operation IN ('put', 'delete')
             AND h.granary_write_id > m.id AND substr(h.granary_write_id, 9, 4) <= m.last_run"#,
        group.name,
        Vec::from_iter(ids.iter().zip(writes).enumerate().map(row)).join(", "),
    );
    let mut is_written = vec![false; writes.len()];
    for batch in run(service, sql).await? {
        batch.column(0).as_primitive::<Int64Type>().values().iter().for_each(|it| is_written[*it as usize] = true);
    }
    Ok(is_written)
}

async fn run(service: &Channel, sql: String) -> Result<Vec<RecordBatch>, Error> {
    let response = QueryClient::new(service.clone()).sql(SqlRequest { sql, no_wait: true }).await;
    let (mut messages, mut batches) = (response.map_err(|status| failure(status.message()))?.into_inner(), Vec::new());
    while let Some(message) = messages.message().await.map_err(|status| failure(status.message()))? {
        for batch in StreamReader::try_new(&message.ipc[..], None).map_err(failure)? {
            batches.push(batch.map_err(failure)?);
        }
    }
    Ok(batches)
}

/// A write id has 8 digits for the source, 4 for the run, 4 for the partition and 16 for the offset. In a topic that may have been created
/// again since, a higher offset proves nothing.
fn query(group: &FeatureGroup, writes: &[Candidate<'_>]) -> String {
    let identifier = group.record_identifier_feature();
    let key = |write: &Write| {
        let text = format!("'{}'", write.record.text().replace('\'', "''"));
        match identifier.kind {
            FeatureType::Integral => format!("CAST({text} AS BIGINT)"),
            FeatureType::Fractional => format!("CAST({text} AS DOUBLE)"),
            _ => text,
        }
    };
    let row = |(index, Candidate { write, time_us, runs }): (usize, &Candidate<'_>)| {
        let (micros, nanos) = (write.event_time.micros(), write.event_time.subsec_nanos() % 1_000);
        let runs = format!("'{:04x}', '{:04x}'", *runs.start() as u16, *runs.end() as u16);
        format!("({index}, {}, {micros}, {nanos}, '{:032x}', {time_us}, {runs})", key(write), write.id.0)
    };
    let rows = Vec::from_iter(writes.iter().enumerate().map(row)).join(", ");
    let keys = Vec::from_iter(writes.iter().map(|it| key(it.write))).join(", ");
    let competes = match writes.iter().map(|it| it.write.event_time.micros()).min() {
        Some(first) if !group.uses_write_time => format!(
            "h.granary_event_time >= to_timestamp_micros({first}) AND h.granary_event_time >= to_timestamp_micros(m.micros)
             AND (h.granary_operation = 'reset'
                  OR h.granary_event_time = to_timestamp_micros(m.micros) AND h.granary_event_nanos = m.nanos)"
        ),
        _ => "true".to_owned(),
    };
    let of_partition =
        "left(h.granary_write_id, 8) = left(m.id, 8) AND substr(h.granary_write_id, 13, 4) = substr(m.id, 13, 4)";
    let of_topic = "substr(h.granary_write_id, 9, 4) BETWEEN m.first_run AND m.last_run";
    let (offset, own_offset) = ("right(h.granary_write_id, 16)", "right(m.id, 16)");
    format!(
        r#"SELECT m.number, max(h.granary_write_stamp),
             count(*) FILTER (WHERE
               CASE WHEN {of_partition} AND {of_topic} THEN {offset} > {own_offset}
                    WHEN {of_partition} AND h.granary_write_id < m.id AND {offset} < {own_offset} THEN false
                    ELSE h.granary_write_stamp / 1000 > m.time_us END) AS later
           FROM "{}" h JOIN (VALUES {rows}) m (number, record, micros, nanos, id, time_us, first_run, last_run)
             ON h."{name}" = m.record
           WHERE h."{name}" IN ({keys}) AND h.granary_operation IN ('put', 'delete', 'reset') AND {competes}
           GROUP BY m.number"#,
        group.name,
        name = identifier.name,
    )
}

fn failure(reason: impl std::fmt::Display) -> Error {
    let message = format!("ask the query service (kafka.query_service) for later writes, and replay again: {reason}");
    Error::new(ErrorKind::Unavailable, message)
}
