//! Runs workloads against a cluster through its public gRPC API.

mod load;
mod read;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::convert::{error_of_status, kind_code, kind_of_code};
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::v1::query_client::QueryClient;
use granary_proto::v1::{
    BatchWriteRecordRequest, Consistency, ConsistencyLevel, GetRecordRequest, PutRecordRequest, WaitForOfflineRequest,
    value,
};
use granary_runtime::Runtime;
use granary_stream_client::StreamClient;
use granary_transport::GrpcChannel;
use granary_types::Error;
pub use load::GroupLoad;

use crate::plan::Operation;
use crate::record::Failure;
use crate::run::Target;
use crate::workload::{EVENT_TIME, KeySampler, Workload, identifier};

const STREAM_TIMEOUT: Duration = Duration::from_hours(1);

/// What the operations of a class do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Reads the records of the workload.
    Read,
    /// Puts this many records in one call.
    Write(u64),
    /// Puts an event and reads with eventual consistency until it is visible.
    OnlineFreshness,
    /// Puts an event and waits until it is in the offline table.
    OfflineFreshness,
}

/// The API that reads use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReadApi {
    /// `GetFeatures`: one typed list per feature.
    #[default]
    Columns,
    /// The same, of a feature service that has the workload's features.
    Service,
    /// `BatchGetRecord`: names and texts for each record.
    Records,
}

/// How to access the cluster.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The prefix of the names of feature groups.
    pub prefix: String,
    /// The consistency of reads.
    pub consistency: Consistency,
    /// The API that reads use.
    pub read_api: ReadApi,
    /// The seed of all values.
    pub seed: u64,
    /// The role of each class, by index.
    pub roles: Vec<Role>,
    /// How long an event may take to reach its offline table.
    pub offline_deadline: Duration,
}

/// A cluster and the workload that runs against it.
#[derive(Debug)]
pub struct Store {
    connections: Vec<GrpcChannel>,
    /// One on each connection.
    streams: Vec<StreamClient>,
    next: AtomicUsize,
    runtime: Runtime,
    workload: Workload,
    draws: KeySampler,
    settings: Settings,
    /// The features that each part of a read selects; empty for all.
    projections: Vec<Vec<String>>,
}

impl Store {
    /// Uses `connections` in turn; there must be at least one.
    pub fn new(
        connections: Vec<GrpcChannel>,
        workload: Workload,
        draws: KeySampler,
        settings: Settings,
        runtime: Runtime,
    ) -> Self {
        let projection = |part: &crate::workload::ReadPart| match part.features {
            Some(count) => workload.groups[part.group].projection(count),
            None => Vec::new(),
        };
        let projections = workload.read_parts.iter().map(projection).collect();
        // A run has deadlines of its own, which are shorter.
        let stream = |channel: &GrpcChannel| StreamClient::new(&runtime, channel.clone(), STREAM_TIMEOUT);
        let streams = connections.iter().map(stream).collect();
        Self { connections, streams, next: AtomicUsize::new(0), runtime, workload, draws, settings, projections }
    }

    /// The full name of a feature group of the workload.
    pub fn group_name(&self, group: usize) -> String {
        format!("{}-{}", self.settings.prefix, self.workload.groups[group].name)
    }

    fn service_name(&self) -> String {
        format!("{}-{}", self.settings.prefix, self.workload.id)
    }

    /// Numbers that identify the keys of an operation, for the checksum of a run.
    pub fn keys(&self, operation: Operation) -> Vec<u64> {
        match self.settings.roles[operation.class] {
            Role::Read => self.draws.read(operation.number).concat(),
            role => {
                self.written_keys(role, operation).into_iter().flat_map(|(group, key)| [group as u64, key]).collect()
            }
        }
    }

    /// Opens every connection and reads a feature group's description through it, so that no measured operation has to.
    ///
    /// # Errors
    /// The error of the server.
    pub async fn connect(&self) -> Result<(), Error> {
        for _ in 0..self.connections.len() {
            self.describe(&self.group_name(0)).await?;
        }
        Ok(())
    }

    fn written_keys(&self, role: Role, operation: Operation) -> Vec<(usize, u64)> {
        // Each class writes different keys.
        let number = operation.number ^ ((operation.class as u64) << 56);
        self.draws.write(number, if let Role::Write(records) = role { records } else { 1 })
    }

    fn channel(&self) -> GrpcChannel {
        let next = self.next.fetch_add(1, Ordering::Relaxed);
        self.connections[next % self.connections.len()].clone()
    }

    fn stream(&self) -> &StreamClient {
        &self.streams[self.next.fetch_add(1, Ordering::Relaxed) % self.streams.len()]
    }

    fn client(&self) -> FeatureStoreClient<GrpcChannel> {
        FeatureStoreClient::new(self.channel())
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX)
    }

    fn put_request(&self, group: usize, key: u64, version: u64, event_time_nanos: u64) -> PutRecordRequest {
        PutRecordRequest {
            feature_group: self.group_name(group),
            record: self.workload.groups[group].record(self.settings.seed, key, version, event_time_nanos),
            ..PutRecordRequest::default()
        }
    }

    async fn write(&self, role: Role, operation: Operation) -> Result<(), Failure> {
        // Loaded records have version 0, and those of a run start at 1. Event times come from the clock, so that each
        // write becomes the latest value.
        let (version, now) = (operation.number + 1, self.runtime.now_nanos());
        let written_keys = self.written_keys(role, operation);
        let mut entries = written_keys.into_iter().map(|(group, key)| self.put_request(group, key, version, now));
        if let Role::Write(1) = role {
            let entry = entries.next().expect("a write has a record");
            drop(entries);
            return self.stream().put_record(&entry).await.map(drop).map_err(|error| failure(&error));
        }
        let request = BatchWriteRecordRequest { entries: entries.collect() };
        let answer = self.stream().batch_write_record(&request).await.map_err(|error| failure(&error))?;
        answer.errors.first().map_or(Ok(()), |error| Err(failure_of_code(&error.code)))
    }

    /// Puts an event with a unique event time. Returns its group, identifier and event time.
    async fn put_event(&self, role: Role, operation: Operation) -> Result<(String, String, String), Failure> {
        let (group, key) = self.written_keys(role, operation)[0];
        let request = self.put_request(group, key, operation.number + 1, self.runtime.now_nanos());
        let event_time = event_time(&request.record).expect("every record has one").to_owned();
        let name = request.feature_group.clone();
        self.stream().put_record(&request).await.map_err(|error| failure(&error))?;
        Ok((name, identifier(key), event_time))
    }

    async fn wait_until_online(&self, role: Role, operation: Operation) -> Result<(), Failure> {
        let (group, record, put_at) = self.put_event(role, operation).await?;
        let consistency = Consistency { level: ConsistencyLevel::Eventual.into(), ..Consistency::default() };
        loop {
            let request = GetRecordRequest {
                feature_group: group.clone(),
                record_identifier: record.clone(),
                feature_names: vec![EVENT_TIME.to_owned()],
                consistency: Some(consistency.clone()),
            };
            let answer = self.stream().get_record(&request).await.map_err(|error| failure(&error))?;
            // A later event of the same record proves that this one was visible. Times have equal lengths, so they can
            // be compared as texts.
            if event_time(&answer.record).is_some_and(|seen| seen >= put_at.as_str()) {
                return Ok(());
            }
        }
    }

    async fn wait_until_offline(&self, role: Role, operation: Operation) -> Result<(), Failure> {
        let (feature_group, _, _) = self.put_event(role, operation).await?;
        let timeout_ms = u32::try_from(self.settings.offline_deadline.as_millis()).unwrap_or(u32::MAX);
        let request = WaitForOfflineRequest { feature_group, timeout_ms, reads: String::new() };
        let answer = QueryClient::new(self.channel()).wait_for_offline(request).await;
        let answer = answer.map_err(|status| failure(&error_of_status(&status)))?.into_inner();
        if answer.caught_up { Ok(()) } else { Err(Failure("not_offline")) }
    }
}

impl Target for Store {
    async fn call(&self, operation: Operation) -> Result<(), Failure> {
        match self.settings.roles[operation.class] {
            Role::Read => self.read(operation.number).await,
            role @ Role::Write(_) => self.write(role, operation).await,
            role @ Role::OnlineFreshness => self.wait_until_online(role, operation).await,
            role @ Role::OfflineFreshness => self.wait_until_offline(role, operation).await,
        }
    }
}

fn event_time(record: &[granary_proto::v1::FeatureValue]) -> Option<&str> {
    let value = record.iter().find(|value| value.name == EVENT_TIME)?.value.as_ref()?;
    match value.kind.as_ref()? {
        value::Kind::Text(text) => Some(text),
        _ => None,
    }
}

fn failure(error: &Error) -> Failure {
    Failure(kind_code(error.kind))
}

fn failure_of_code(code: &str) -> Failure {
    Failure(kind_code(kind_of_code(code)))
}
