//! Traces: where the time of one request, query or job went (ADR 54).
//!
//! Every request records its few spans, because nobody knows in advance which request will be slow. At the end, the
//! runtime's [`TraceSink`] decides what becomes of the trace. The functions of this module record into the trace of the
//! present task, and do nothing outside of a trace. A runtime without a sink, such as a simulated host, has no traces.
//!
//! A purge cannot reach an exported trace, so a trace must never contain an identifier, a value or SQL. That is why
//! names and errors are static texts.

#[cfg(test)]
mod tests;
mod trace_parent;

use std::borrow::Cow;
use std::fmt;
use std::mem::take;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;

pub use trace_parent::TraceParent;

/// The most spans that a trace records, apart from its steps.
const SPANS_MAX: usize = 64;
/// The most spans of a trace together with its steps and the spans of its batches.
const ALL_SPANS_MAX: usize = 256;

tokio::task_local! {
    static CURRENT: Context;
}

/// The trace of a request, a query or a job. Dropping the trace ends it. A trace without an operation is discarded.
#[derive(Debug, Default)]
pub struct Trace {
    sink: Option<Arc<dyn TraceSink>>,
    context: Context,
}

impl Trace {
    pub(crate) fn begin(sink: Arc<dyn TraceSink>, origin: Origin) -> Self {
        Self { sink: Some(sink), context: Context { recorder: Some(Recorder::new(origin)), parent: None } }
    }

    /// The context that records into this trace.
    pub fn context(&self) -> Context {
        self.context.clone()
    }

    /// Names the operation.
    #[must_use]
    pub fn named(self, api: &'static str, name: &'static str) -> Self {
        self.context.update(|recording| recording.operation = Some(Operation { api, name }));
        self
    }

    /// Ends the trace with `ok` or the code of an error.
    pub fn end(self, outcome: &'static str) {
        self.context.update(|recording| recording.outcome = Some(outcome));
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let (Some(sink), Some(recorder)) = (&self.sink, &self.context.recorder) else { return };
        let (mut recording, now) = (take(&mut *recorder.recording.lock()), Instant::now());
        let Some(operation) = recording.operation else { return };
        recording.end_step(now);
        sink.finish(&FinishedTrace {
            operation,
            outcome: recording.outcome.unwrap_or("cancelled"),
            parent: recorder.origin.parent,
            principal: recorder.origin.principal.get(),
            job: recording.job.as_deref(),
            counts: &recording.counts,
            began: recorder.began,
            duration: now - recorder.began,
            recording: &recording,
        });
    }
}

/// Receives the traces of a process.
pub trait TraceSink: Send + Sync + fmt::Debug {
    /// Called at the end of every request, before its response is sent.
    fn finish(&self, trace: &FinishedTrace<'_>);
}

/// What a trace is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Operation {
    /// The protocol of a request, [`Self::QUERY`] or [`Self::JOB`].
    pub api: &'static str,
    /// The name, as in the metrics.
    pub name: &'static str,
}

impl Operation {
    /// The `api` of queries.
    pub const QUERY: &'static str = "query";
    /// The `api` of jobs.
    pub const JOB: &'static str = "job";
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.api, self.name)
    }
}

/// Who has asked for some work. A query or a job has the origin of the request that has started it.
#[derive(Debug, Clone, Default)]
pub struct Origin {
    parent: Option<TraceParent>,
    principal: OnceLock<Arc<str>>,
}

impl Origin {
    /// The origin of a request that is not authenticated yet.
    pub fn new(parent: Option<TraceParent>) -> Self {
        Self { parent, principal: OnceLock::new() }
    }

    /// The origin of the present task's trace.
    pub fn current() -> Self {
        current().recorder.map(|recorder| recorder.origin.clone()).unwrap_or_default()
    }
}

/// A trace that has ended.
#[derive(Debug)]
pub struct FinishedTrace<'a> {
    /// What was done.
    pub operation: Operation,
    /// `ok`, `cancelled`, or the code of an error.
    pub outcome: &'static str,
    /// The caller's span.
    pub parent: Option<TraceParent>,
    /// The caller's name.
    pub principal: Option<&'a Arc<str>>,
    /// The id of a job.
    pub job: Option<&'a str>,
    /// The sums of [`count`].
    pub counts: &'a [(&'static str, u64)],
    /// When the work began.
    pub began: Instant,
    /// How long the work took.
    pub duration: Duration,
    recording: &'a Recording,
}

impl FinishedTrace<'_> {
    /// The spans, with those of the batches that the request was part of, and the number of spans that did not fit.
    /// Parents precede their children. A span that is still open ends with the trace, and has the error `unfinished`.
    pub fn spans(&self) -> (Vec<SpanData>, usize) {
        let (mut spans, mut dropped) = (self.recording.spans.clone(), self.recording.dropped);
        let mut batches: Vec<_> = spans.iter_mut().filter_map(|span| span.batch.take()).collect();
        batches.dedup_by(|a, b| Arc::ptr_eq(a, b));
        for batch in batches {
            let (batch, offset) = (batch.recording.lock(), spans.len());
            let shifted = |span: &SpanData| SpanData { parent: span.parent.map(|it| it + offset), ..span.clone() };
            spans.extend(batch.spans.iter().take(ALL_SPANS_MAX - offset).map(shifted));
            dropped += batch.dropped + batch.spans.len() - (spans.len() - offset);
        }
        let ended = self.began + self.duration;
        for span in spans.iter_mut().filter(|span| span.is_open || span.ended > ended) {
            (span.began, span.ended, span.error) = (span.began.min(ended), ended, Some("unfinished"));
        }
        (spans, dropped)
    }
}

/// A recorded span.
#[derive(Debug, Clone)]
pub struct SpanData {
    /// What took the time.
    pub name: Cow<'static, str>,
    /// The index of the enclosing span.
    pub parent: Option<usize>,
    /// The start.
    pub began: Instant,
    /// The end.
    pub ended: Instant,
    /// The node that was called.
    pub node: Option<u64>,
    /// The shard that was called.
    pub shard: Option<u32>,
    /// Why the span has failed.
    pub error: Option<&'static str>,
    is_open: bool,
    /// The batch that the request joined at the end of this span.
    batch: Option<Arc<Recorder>>,
}

impl SpanData {
    fn open(name: impl Into<Cow<'static, str>>, began: Instant) -> Self {
        let name = name.into();
        Self {
            name,
            parent: None,
            began,
            ended: began,
            node: None,
            shard: None,
            error: None,
            is_open: true,
            batch: None,
        }
    }

    fn closed(name: &'static str, began: Instant, ended: Instant) -> Self {
        Self { ended, is_open: false, ..Self::open(name, began) }
    }

    fn end(&mut self, now: Instant) {
        (self.ended, self.is_open) = (now, false);
    }
}

/// Collects the spans of a trace or a batch, from any task.
#[derive(Debug)]
struct Recorder {
    began: Instant,
    origin: Origin,
    recording: Mutex<Recording>,
}

impl Recorder {
    fn new(origin: Origin) -> Arc<Self> {
        Arc::new(Self { began: Instant::now(), origin, recording: Mutex::default() })
    }
}

#[derive(Debug, Default)]
struct Recording {
    operation: Option<Operation>,
    outcome: Option<&'static str>,
    job: Option<String>,
    counts: Vec<(&'static str, u64)>,
    spans: Vec<SpanData>,
    /// The index of the present step.
    step: Option<usize>,
    dropped: usize,
}

impl Recording {
    /// Returns the index of the span, or `None` if there are `spans_max` spans already.
    fn push(&mut self, span: SpanData, parent: Option<usize>, spans_max: usize) -> Option<usize> {
        if self.spans.len() >= spans_max {
            self.dropped += 1;
            return None;
        }
        self.spans.push(SpanData { parent: parent.or(self.step), ..span });
        Some(self.spans.len() - 1)
    }

    fn end_step(&mut self, now: Instant) {
        if let Some(step) = self.step.take() {
            self.spans[step].end(now);
        }
    }
}

/// A trace, and the span in that trace that new spans belong to. Cheap to clone. The default records nothing.
#[derive(Debug, Clone, Default)]
pub struct Context {
    recorder: Option<Arc<Recorder>>,
    parent: Option<usize>,
}

impl Context {
    /// Makes this the context of the task while `future` is polled.
    pub fn scope<F: Future>(self, future: F) -> TaskLocalFuture<Self, F> {
        CURRENT.scope(self, future)
    }

    /// Ends the present step of a query or a job and begins the next step, unless both have the same name.
    pub fn step(&self, name: &str) {
        self.update(|recording| {
            if recording.step.is_none_or(|step| recording.spans[step].name != name) {
                let now = Instant::now();
                recording.end_step(now);
                recording.step = recording.push(SpanData::open(name.to_owned(), now), None, ALL_SPANS_MAX);
            }
        });
    }

    /// Sets the id of the job.
    pub fn set_job(&self, id: &str) {
        self.update(|recording| recording.job = Some(id.to_owned()));
    }

    fn update(&self, change: impl FnOnce(&mut Recording)) {
        if let Some(recorder) = &self.recorder {
            change(&mut recorder.recording.lock());
        }
    }
}

/// A span that ends when it is dropped. The default records nothing.
#[derive(Debug, Default)]
#[must_use = "the span ends when it is dropped"]
pub struct Span(Context);

impl Span {
    /// The context for the children of this span.
    pub fn context(&self) -> Context {
        self.0.clone()
    }

    /// Sets whom the span calls.
    pub fn calling(self, node: u64, shard: Option<u32>) -> Self {
        self.update(|span| (span.node, span.shard) = (Some(node), shard));
        self
    }

    /// Ends the span as failed.
    pub fn fail(self, error: &'static str) {
        self.update(|span| span.error = Some(error));
    }

    fn update(&self, change: impl FnOnce(&mut SpanData)) {
        self.0.update(|recording| {
            // The span is gone if its trace has ended.
            if let Some(span) = self.0.parent.and_then(|index| recording.spans.get_mut(index)) {
                change(span);
            }
        });
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        self.update(|span| span.end(Instant::now()));
    }
}

/// The context of the present task, for work that continues in another task.
pub fn current() -> Context {
    CURRENT.try_with(Context::clone).unwrap_or_default()
}

/// Calls `record` with the present task's recorder and span.
fn with_current<T>(record: impl FnOnce(&Arc<Recorder>, Option<usize>) -> T) -> Option<T> {
    CURRENT.try_with(|context| Some(record(context.recorder.as_ref()?, context.parent))).ok().flatten()
}

/// Begins a span.
pub fn span(name: &'static str) -> Span {
    let span = with_current(|recorder, parent| {
        let index = recorder.recording.lock().push(SpanData::open(name, Instant::now()), parent, SPANS_MAX)?;
        Some(Span(Context { recorder: Some(Arc::clone(recorder)), parent: Some(index) }))
    });
    span.flatten().unwrap_or_default()
}

/// Takes and ends the spans in which requests have waited for a batch. The spans of the returned context are recorded
/// once, and belong to the traces of all these requests.
pub fn batch<'a>(waiting: impl Iterator<Item = &'a mut Span>) -> Context {
    let mut recorder = None;
    for span in waiting {
        span.update(|span| {
            let batch = recorder.get_or_insert_with(|| Recorder::new(Origin::default()));
            span.end(batch.began);
            span.batch = Some(Arc::clone(batch));
        });
        span.0.recorder = None;
    }
    Context { recorder, parent: None }
}

/// Adds consecutive spans that another process has measured, in microseconds, during the present span. The clocks of
/// the processes differ, so the spans are placed in the middle of the time that has passed.
pub fn remote_spans(spans: &[(&'static str, u64)]) {
    with_current(|recorder, parent| {
        let (mut recording, now) = (recorder.recording.lock(), Instant::now());
        let Some(called) = parent.and_then(|index| recording.spans.get(index)).map(|call| call.began) else { return };
        let remote: Duration = spans.iter().map(|(_, micros)| Duration::from_micros(*micros)).sum();
        let mut began = called + (now - called).saturating_sub(remote) / 2;
        for &(name, micros) in spans {
            let ended = began + Duration::from_micros(micros).min(now - began);
            recording.push(SpanData::closed(name, began, ended), parent, SPANS_MAX);
            began = ended;
        }
    });
}

/// Sets the name of the authenticated caller.
pub fn set_principal(name: &Arc<str>) {
    with_current(|recorder, _| drop(recorder.origin.principal.set(Arc::clone(name))));
}

/// Names the operation of a request that was authenticated and received by `now`.
pub fn begin_operation(api: &'static str, name: &'static str, now: Instant) {
    with_current(|recorder, _| {
        let mut recording = recorder.recording.lock();
        recording.operation = Some(Operation { api, name });
        recording.push(SpanData::closed("api.receive", recorder.began, now), None, SPANS_MAX);
    });
}

/// Sets the outcome of a request: `ok`, or the code of an error.
pub fn set_outcome(outcome: &'static str) {
    with_current(|recorder, _| recorder.recording.lock().outcome = Some(outcome));
}

/// Adds to a sum of the trace, for things that happen too often for a span each.
pub fn count(name: &'static str, amount: u64) {
    current().update(|recording| match recording.counts.iter_mut().find(|(known, _)| *known == name) {
        Some((_, sum)) => *sum += amount,
        None => recording.counts.push((name, amount)),
    });
}

/// Awaits a future, and adds the microseconds that it took to a sum of the trace.
pub async fn count_micros<F: Future>(name: &'static str, future: F) -> F::Output {
    let began = Instant::now();
    let output = future.await;
    count(name, began.elapsed().as_micros() as u64);
    output
}
