//! The exporter: sends traces to a collector, by OTLP over gRPC.
//!
//! A request only puts its trace into a bounded queue, or drops the trace if the queue is full. One background task
//! converts and sends the traces.

use std::borrow::Cow;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context;
use granary_runtime::trace::{self, FinishedTrace, Operation};
use granary_runtime::{Runtime, TaskKind};
use granary_tls::Tls;
use granary_transport::Credentials;
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{WithExportConfig, WithTonicConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanExporter, SpanLinks};
use prometheus::{IntCounter, IntCounterVec, Opts, Registry};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;

const QUEUED_TRACES_MAX: usize = 1_024;
/// A message takes no further trace once it has this many spans.
const MESSAGE_SPANS: usize = 1_024;
/// How long a trace waits for other traces to share its message.
const LINGER: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces a connection that has become silent.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(2);

/// The handle of the task that sends traces.
#[derive(Debug)]
pub(super) struct Exporter {
    queue: mpsc::Sender<QueuedTrace>,
    queue_full: IntCounter,
    /// The traces that callers have asked for beyond their limit.
    pub(super) rate_limited: IntCounter,
}

#[derive(Debug)]
struct QueuedTrace {
    id: TraceId,
    parent: SpanId,
    operation: Operation,
    outcome: &'static str,
    attributes: Vec<KeyValue>,
    began: Instant,
    duration: Duration,
    spans: Vec<trace::SpanData>,
}

impl Exporter {
    /// Starts the task, which connects when it has a trace.
    pub(super) fn start(
        runtime: Runtime,
        endpoint: &str,
        ca: Option<PathBuf>,
        registry: &Registry,
    ) -> anyhow::Result<Self> {
        let help = "Traces for the collector: exported, or dropped as failed, queue_full or rate_limited";
        let traces = IntCounterVec::new(Opts::new("granary_process_traces_total", help), &["outcome"])?;
        registry.register(Box::new(traces.clone()))?;
        let [exported, failed, queue_full, rate_limited] =
            ["exported", "failed", "queue_full", "rate_limited"].map(|outcome| traces.with_label_values(&[outcome]));
        let (queue, queued) = mpsc::channel(QUEUED_TRACES_MAX);
        let sender = Sender { client: client(&runtime, endpoint, ca)?, runtime: runtime.clone(), exported, failed };
        runtime.spawn(TaskKind::Request, "export traces", sender.run(queued));
        Ok(Self { queue, queue_full, rate_limited })
    }

    /// Queues a trace, and never waits.
    pub(super) fn submit(&self, trace: &FinishedTrace<'_>, id: u128) {
        let Ok(place) = self.queue.try_reserve() else { return self.queue_full.inc() };
        let (spans, dropped) = trace.spans();
        let counts = trace.counts.iter().copied().chain((dropped > 0).then_some(("dropped_spans", dropped as u64)));
        let mut attributes: Vec<_> =
            counts.map(|(name, sum)| KeyValue::new(format!("granary.{name}"), sum.cast_signed())).collect();
        attributes.extend(trace.principal.map(|name| KeyValue::new("user.name", name.to_string())));
        attributes.extend(trace.job.map(|job| KeyValue::new("granary.job", job.to_owned())));
        let parent = trace.parent.map_or(SpanId::INVALID, |parent| parent.span_id.into());
        let FinishedTrace { operation, outcome, began, duration, .. } = *trace;
        place.send(QueuedTrace { id: id.into(), parent, operation, outcome, attributes, began, duration, spans });
    }
}

/// The collector is not part of the cluster, so the client presents none of the process's credentials.
fn client(runtime: &Runtime, endpoint: &str, ca: Option<PathBuf>) -> anyhow::Result<opentelemetry_otlp::SpanExporter> {
    // The tasks of a connection run where its channel was created.
    let _entered = runtime.dedicated_threads().map(Handle::enter);
    let settings = granary_tls::Settings { ca, ..granary_tls::Settings::default() };
    let tls =
        endpoint.starts_with("https:").then(|| Tls::client(runtime, settings)).transpose().context("traces.ca")?;
    let credentials = Credentials { tls, ..Credentials::default() };
    let channel = credentials
        .channel(endpoint, |it| it.connect_timeout(TIMEOUT).http2_keep_alive_interval(KEEP_ALIVE_INTERVAL))
        .context("traces.endpoint")?;
    let builder = opentelemetry_otlp::SpanExporter::builder().with_tonic();
    let mut client = builder.with_channel(channel.without_authorization()).with_timeout(TIMEOUT).build()?;
    let resource = Resource::builder_empty()
        .with_service_name("granary")
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_attribute(KeyValue::new("host.name", crate::host::hostname()))
        .with_detector(Box::new(EnvResourceDetector::new()));
    client.set_resource(&resource.build());
    Ok(client)
}

struct Sender {
    runtime: Runtime,
    client: opentelemetry_otlp::SpanExporter,
    exported: IntCounter,
    failed: IntCounter,
}

impl Sender {
    /// Goes on during a shutdown, but the process does not wait for this task.
    async fn run(self, mut queued: mpsc::Receiver<QueuedTrace>) {
        let mut is_behind = false;
        while let Some(first) = queued.recv().await {
            if !is_behind {
                self.runtime.sleep_or_shutdown(LINGER).await;
            }
            let (mut spans, mut traces) = (self.convert(first), 1);
            while spans.len() < MESSAGE_SPANS
                && let Ok(trace) = queued.try_recv()
            {
                spans.extend(self.convert(trace));
                traces += 1;
            }
            is_behind = !queued.is_empty();
            match self.send(spans).await {
                Ok(()) => self.exported.inc_by(traces),
                Err(error) => {
                    tracing::warn!(%error, "cannot export traces to the collector");
                    self.failed.inc_by(traces);
                    self.runtime.sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
    }

    async fn send(&self, spans: Vec<SpanData>) -> anyhow::Result<()> {
        // The client's own timeout only ends its retries.
        Ok(tokio::time::timeout(TIMEOUT, self.client.export(spans)).await.context("no response in time")??)
    }

    fn convert(&self, trace: QueuedTrace) -> Vec<SpanData> {
        let start = UNIX_EPOCH + Duration::from_nanos(self.runtime.now_nanos()).saturating_sub(trace.began.elapsed());
        let error = (trace.outcome != "ok").then_some(trace.outcome);
        let mut root = self.span(trace.id, trace.operation.to_string().into(), [start, start + trace.duration], error);
        (root.parent_span_id, root.parent_span_is_remote) = (trace.parent, trace.parent != SpanId::INVALID);
        root.span_kind = if trace.operation.api == Operation::JOB { SpanKind::Consumer } else { SpanKind::Server };
        root.attributes.extend(trace.attributes);
        let mut spans = Vec::with_capacity(1 + trace.spans.len());
        spans.push(root);
        for recorded in trace.spans {
            let times = [recorded.began, recorded.ended].map(|time| start + (time - trace.began));
            let mut span = self.span(trace.id, recorded.name, times, recorded.error);
            span.parent_span_id = spans[recorded.parent.map_or(0, |index| index + 1)].span_context.span_id();
            span.attributes.extend(recorded.node.map(|node| KeyValue::new("granary.node", node.to_string())));
            span.attributes.extend(recorded.shard.map(|shard| KeyValue::new("granary.shard", i64::from(shard))));
            spans.push(span);
        }
        spans
    }

    /// A span with a new id and without a parent.
    fn span(
        &self,
        trace: TraceId,
        name: Cow<'static, str>,
        times: [SystemTime; 2],
        error: Option<&'static str>,
    ) -> SpanData {
        let id = SpanId::from(self.runtime.random_id() as u64);
        SpanData {
            span_context: SpanContext::new(trace, id, TraceFlags::SAMPLED, false, TraceState::default()),
            parent_span_id: SpanId::INVALID,
            parent_span_is_remote: false,
            span_kind: SpanKind::Internal,
            name,
            start_time: times[0],
            end_time: times[1],
            attributes: Vec::from_iter(error.map(|error| KeyValue::new("error.type", error))),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: error.map_or(Status::Unset, Status::error),
            instrumentation_scope: InstrumentationScope::builder("granary").build(),
        }
    }
}
