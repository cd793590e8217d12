//! Streams of writes that survive lost connections: writes without an outcome are kept and sent again.

use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryStreamExt, stream};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_router::{IngestItem, IngestOutcome, IngestWrite, Router};
use granary_runtime::{Backoff, Runtime};
use granary_transport::{Credentials, GrpcChannel, coalesce};
use granary_types::{Error, ErrorKind};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use crate::open_writes::OpenWrites;
use crate::outcomes::StreamClosed;
use crate::{Outcomes, Write, v1, wire};

/// The most items that wait for the connection.
const QUEUED_ITEMS_MAX: usize = 512;
/// How long the machine of a router may acknowledge nothing, and how long its process may not respond.
const MACHINE_TIMEOUT: Duration = Duration::from_secs(1);
const PROCESS_TIMEOUT: Duration = Duration::from_secs(5);
const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(2);

/// A stream of writes that has not been started: its target and its idle timeout.
#[derive(Debug, Clone)]
pub struct Ingest {
    target: Target,
    runtime: Runtime,
    idle_timeout: Duration,
}

#[derive(Debug, Clone)]
enum Target {
    /// The nodes of the shards.
    Nodes(Router),
    /// A router, by gRPC.
    Router(FeatureStoreClient<GrpcChannel>),
}

impl Ingest {
    /// Creates a stream through the router at `endpoint`, such as `http://127.0.0.1:7460`. It connects when there is
    /// something to write.
    ///
    /// # Errors
    /// `Invalid` for an invalid endpoint.
    pub fn through(endpoint: &str) -> Result<Self, Error> {
        Self::through_with(endpoint, &Credentials::default())
    }

    /// As [`through`](Self::through), with TLS, an access key or a token.
    ///
    /// # Errors
    /// `Invalid` for an invalid endpoint.
    pub fn through_with(endpoint: &str, credentials: &Credentials) -> Result<Self, Error> {
        let runtime = credentials.attach_to(Runtime::system());
        let channel = credentials.failover_channel(endpoint, MACHINE_TIMEOUT, |it| {
            it.connect_timeout(PROCESS_TIMEOUT)
                .http2_keep_alive_interval(PROCESS_TIMEOUT)
                .keep_alive_timeout(PROCESS_TIMEOUT)
        });
        let channel = channel.map_err(|error| Error::invalid(error.to_string()))?;
        let client = FeatureStoreClient::new(channel)
            .max_decoding_message_size(MESSAGE_LEN_MAX)
            .max_encoding_message_size(MESSAGE_LEN_MAX);
        Ok(Self::new(Target::Router(client), runtime))
    }

    pub(crate) fn to_nodes(router: Router) -> Self {
        let runtime = router.runtime().clone();
        Self::new(Target::Nodes(router), runtime)
    }

    fn new(target: Target, runtime: Runtime) -> Self {
        Self { target, runtime, idle_timeout: Duration::from_secs(60) }
    }

    /// Ends the stream with an error after this time without an outcome. The default is 60 seconds.
    ///
    /// The time does not run while the cluster holds the writes back to leave room for other writes. The stream returns
    /// [empty](Outcomes::is_empty) outcomes every few seconds then.
    #[must_use]
    pub fn idle_timeout(mut self, idle_timeout: Duration) -> Self {
        self.idle_timeout = idle_timeout;
        self
    }

    /// Executes `writes`, thousands at a time, and returns their outcomes. Writes of one record are applied in order.
    /// If a connection breaks or a node fails, the writes without an outcome are sent again, and none is applied twice.
    ///
    /// Nothing happens unless the stream is polled, and `writes` is read no faster than the writes are applied.
    ///
    /// ```no_run
    /// # async fn run() -> Result<(), granary_client::Error> {
    /// use futures::{TryStreamExt, stream};
    /// use granary_client::{Ingest, Put};
    ///
    /// let puts = (0..1_000_000).map(|id| Put::new("users").value("user_id", id).value("event_time", "2026-01-01T00:00:00Z"));
    /// let mut outcomes = Ingest::through("http://127.0.0.1:7460")?.run(stream::iter(puts));
    /// while let Some(some) = outcomes.try_next().await? {
    ///     for (place, error) in some.refused {
    ///         eprintln!("put {place}: {error}");
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The stream ends with an error after its idle timeout: `Unavailable` if no node or router could be reached at
    /// all, otherwise `Unknown`, and writes without an outcome may have been applied. An error that is not temporary
    /// ends it at once.
    pub fn run<S>(self, writes: S) -> impl Stream<Item = Result<Outcomes, Error>> + Send + Unpin + use<S>
    where
        S: Stream<Item: Into<Write> + Send> + Send + Unpin,
    {
        let run = Run {
            progress_at: self.runtime.instant(),
            ingest: self,
            writes: Some(writes),
            open: OpenWrites::default(),
            sent: 0,
            connection: None,
            backoff: Backoff::new(BACKOFF_MIN, BACKOFF_MAX),
            may_have_run: false,
            repeated_before: 0,
            last_error: None,
        };
        Box::pin(stream::try_unfold(run, async |mut run| Ok(run.next().await?.map(|outcomes| (outcomes, run)))))
    }

    fn connect(&self) -> Connection {
        let (items, received) = mpsc::channel(QUEUED_ITEMS_MAX);
        let received = ReceiverStream::new(received);
        let outcomes = match &self.target {
            Target::Nodes(router) => {
                let items = received.map(|(number, write)| Ok(IngestItem { number, write: Ok(write) }));
                let closed = |error| StreamClosed { error, nothing_sent: false };
                router.ingest(items).map_ok(outcomes_of).map_err(closed).boxed()
            }
            Target::Router(client) => {
                let mut client = client.clone();
                let items = received.map(|(number, write)| wire::item(number, write));
                let requests = coalesce(items).map(|items| v1::IngestRequest { items });
                let responses = async move { client.ingest(requests).await.map(tonic::Response::into_inner) };
                let responses = stream::once(responses).try_flatten().map_err(|status| wire::stream_closed(&status));
                let outcomes =
                    |response| wire::outcomes(response).map_err(|error| StreamClosed { error, nothing_sent: false });
                responses.map(move |response| response.and_then(outcomes)).boxed()
            }
        };
        Connection { items, outcomes }
    }
}

fn outcomes_of(ingested: Vec<IngestOutcome>) -> Outcomes {
    let mut outcomes = Outcomes::default();
    for IngestOutcome { number, result, newer_event_time } in ingested {
        match result {
            Ok(written) => {
                outcomes.superseded.extend(newer_event_time.map(|newer| (number, newer)));
                outcomes.session.merge(&written.session());
                outcomes.written.push(number..=number);
            }
            Err(error) => outcomes.refused.push((number, error)),
        }
    }
    outcomes
}

/// A stream to a node or router, which may end before the stream of writes.
struct Connection {
    items: mpsc::Sender<(u64, IngestWrite)>,
    outcomes: BoxStream<'static, Result<Outcomes, StreamClosed>>,
}

/// A running stream of writes.
struct Run<S> {
    ingest: Ingest,
    /// `None` after the last write.
    writes: Option<S>,
    open: OpenWrites,
    /// How many of the first open writes were sent over this connection, or have their outcome already.
    sent: usize,
    connection: Option<Connection>,
    /// When a write last got its outcome, or began to wait for one.
    progress_at: Instant,
    backoff: Backoff,
    may_have_run: bool,
    /// The writes before this number may have been applied through an earlier connection.
    repeated_before: u64,
    /// Why the last connection ended, if no write has got its outcome since.
    last_error: Option<Error>,
}

/// The next event of a stream of writes.
enum Event<W> {
    /// Outcomes have arrived, or the connection has ended.
    Outcomes(Option<Result<Outcomes, StreamClosed>>),
    /// The writes before this index were sent.
    Sent(usize),
    /// A write was read, or there are no more.
    Writes(Option<W>),
    /// No outcome has arrived within the idle timeout.
    IdleTimeout,
}

impl<S: Stream<Item: Into<Write>> + Unpin> Run<S> {
    /// The next outcomes; `None` after the last one.
    async fn next(&mut self) -> Result<Option<Outcomes>, Error> {
        loop {
            self.sent = self.open.next_pending(self.sent);
            let has_unsent = self.sent < self.open.len();
            let can_read = !has_unsent && self.writes.is_some() && self.open.have_capacity();
            if self.open.is_empty() {
                if !can_read {
                    return Ok(None);
                }
                self.read_writes().await;
                continue;
            }
            let connection = self.connection.get_or_insert_with(|| self.ingest.connect());
            let event = tokio::select! {
                biased;
                outcomes = connection.outcomes.next() => Event::Outcomes(outcomes),
                // If the other side accepts no more items, its reason arrives with the outcomes.
                Ok(permit) = connection.items.reserve(), if has_unsent => {
                    drop(permit);
                    Event::Sent(self.open.send(self.sent, &connection.items))
                }
                writes = next_of(&mut self.writes), if can_read => Event::Writes(writes),
                () = tokio::time::sleep_until(self.progress_at + self.ingest.idle_timeout) => Event::IdleTimeout,
            };
            match event {
                Event::Outcomes(Some(Ok(outcomes))) => return Ok(Some(self.complete(outcomes))),
                Event::Outcomes(Some(Err(closed))) => self.reconnect(closed).await?,
                Event::Outcomes(None) => {
                    let error = Error::new(ErrorKind::Unavailable, "the server ended the stream");
                    self.reconnect(StreamClosed { error, nothing_sent: false }).await?;
                }
                Event::Sent(sent) => self.sent = sent,
                Event::Writes(writes) => self.add_writes(writes),
                Event::IdleTimeout => {
                    let silent = || Error::new(ErrorKind::Unknown, "no response");
                    return Err(self.final_error(&self.last_error.clone().unwrap_or_else(silent)));
                }
            }
        }
    }

    async fn read_writes(&mut self) {
        let writes = next_of(&mut self.writes).await;
        self.progress_at = self.ingest.runtime.instant();
        self.add_writes(writes);
    }

    /// Adds a write, and the further ones that are ready and have room.
    fn add_writes(&mut self, mut next: Option<S::Item>) {
        while let Some(write) = next {
            self.open.add(write.into(), &self.ingest.runtime);
            let ready = self.open.have_capacity().then(|| next_of(&mut self.writes).now_or_never()).flatten();
            let Some(ready) = ready else { return };
            next = ready;
        }
        self.writes = None;
    }

    fn complete(&mut self, outcomes: Outcomes) -> Outcomes {
        // Repeated writes must not wait without a limit: the cluster would forget their ids, and apply them twice.
        if outcomes.is_empty() && self.open.first < self.repeated_before {
            self.last_error = Some(Error::new(ErrorKind::Overloaded, "the cluster has no room for bulk writes"));
            return outcomes;
        }
        self.progress_at = self.ingest.runtime.instant();
        self.backoff.reset();
        self.last_error = None;
        let refused = outcomes.refused.iter().map(|(number, _)| *number);
        let removed = self.open.complete(outcomes.written.iter().cloned().flatten().chain(refused));
        self.sent = self.sent.saturating_sub(removed);
        outcomes
    }

    /// Prepares to connect again after a pause, unless the error is not temporary or the idle timeout is too near.
    async fn reconnect(&mut self, closed: StreamClosed) -> Result<(), Error> {
        let StreamClosed { error, nothing_sent } = closed;
        if !nothing_sent {
            self.repeated_before = self.open.first + self.open.len() as u64;
        }
        (self.connection, self.sent) = (None, 0);
        // Credentials are refused before the first message is read.
        self.may_have_run |= !nothing_sent && error.kind != ErrorKind::Forbidden;
        let pause = self.backoff.next_pause(&self.ingest.runtime);
        let next_at = self.ingest.runtime.instant() + pause;
        if !error.kind.is_temporary() || next_at > self.progress_at + self.ingest.idle_timeout {
            return Err(self.final_error(&error));
        }
        tracing::debug!(%error, open = self.open.len(), "reconnecting a stream of writes");
        self.last_error = Some(error);
        self.ingest.runtime.sleep(pause).await;
        Ok(())
    }

    fn final_error(&self, error: &Error) -> Error {
        let kind = if self.may_have_run { ErrorKind::Unknown } else { error.kind };
        Error::new(kind, format!("{} writes have no outcome: {}", self.open.pending(), error.message))
    }
}

async fn next_of<S: Stream + Unpin>(writes: &mut Option<S>) -> Option<S::Item> {
    writes.as_mut()?.next().await
}
