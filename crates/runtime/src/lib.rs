//! The runtime: clocks, random numbers and tasks, behind one type that a simulation can replace.
//!
//! Code that needs one of these takes a [`Runtime`]. Nothing else calls `SystemTime::now` or `tokio::spawn`. A
//! [`Runtime`] uses one or more tokio runtimes.

#![allow(clippy::disallowed_methods, reason = "this crate wraps them for all others")]

mod background;
mod backoff;
mod batcher;
mod deferred_wakes;
mod memory;
mod periods;
mod quantile;
mod rounds;
mod spill_directory;
pub mod trace;

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::FutureExt;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use background::BackgroundHandles;
pub use background::{Background, background_runtime, has_low_priority};
pub use backoff::Backoff;
pub use batcher::{BatchItem, BatchLimits, Batcher, QueueFull};
pub use deferred_wakes::{wake_deferred, with_deferred_wakes};
pub use memory::{MemoryPressure, MemoryUse};
use periods::align;
pub use quantile::Quantile;
pub use rounds::Rounds;
pub use spill_directory::SpillDirectory;
use trace::{Origin, Trace, TraceSink};

/// How long a port waits for its connections after shutdown has begun: as long as a request to a router. A graceful close alone has
/// no bound, because it waits for a client that never completes its handshake, or that has stopped reading a stream.
pub const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// Wall-clock time.
pub trait Clock: Send + Sync + fmt::Debug {
    /// Nanoseconds since the Unix epoch.
    fn now_nanos(&self) -> u64;
}

/// A source of random numbers.
pub trait Rng: Send + Sync + fmt::Debug {
    /// 128 random bits.
    fn next_u128(&self) -> u128;
}

#[derive(Debug)]
struct SystemClock;

impl Clock for SystemClock {
    fn now_nanos(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
    }
}

#[derive(Debug)]
struct SystemRng;

impl Rng for SystemRng {
    fn next_u128(&self) -> u128 {
        rand::random()
    }
}

/// The kind of a task, which decides what its end means for the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TaskKind {
    /// Runs until shutdown. If it ends or panics earlier, the whole process fails rather than run without one of its
    /// parts.
    Service,
    /// Ends by itself. Nothing is lost if it is dropped.
    Request,
}

/// Where tasks and blocking work run.
#[derive(Debug, Clone)]
enum Threads {
    /// On the tokio runtime of the code that starts them.
    Current,
    /// Tasks run on `tasks`, those of [`Runtime::background`] on `background`.
    Dedicated { tasks: Handle, background: BackgroundHandles },
    /// In a simulation: on the caller's thread, so that the work happens at one moment of simulated time. Libraries
    /// that own threads run on this tokio runtime, while simulated time stands still.
    Simulated(Handle),
}

/// The clock, randomness, tasks and shutdown of one process, or of one simulated host. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Runtime {
    clock: Arc<dyn Clock>,
    rng: Arc<dyn Rng>,
    threads: Threads,
    network: Option<Arc<dyn Any + Send + Sync>>,
    /// Held during [`Runtime::blocking_serialized`].
    blocking_permit: Arc<Semaphore>,
    shutdown: CancellationToken,
    stop_requested: CancellationToken,
    failure: Arc<Failure>,
    trace_sink: Option<Arc<dyn TraceSink>>,
}

/// The reason why the process has to stop, if there is one.
#[derive(Debug, Default)]
struct Failure {
    why: OnceLock<String>,
    happened: CancellationToken,
}

impl Runtime {
    /// The runtime of a real process.
    pub fn system() -> Self {
        Self::new(Arc::new(SystemClock), Arc::new(SystemRng))
    }

    /// A runtime with the given clock and randomness.
    pub fn new(clock: Arc<dyn Clock>, rng: Arc<dyn Rng>) -> Self {
        let (shutdown, stop_requested) = (CancellationToken::new(), CancellationToken::new());
        Self {
            clock,
            rng,
            threads: Threads::Current,
            network: None,
            blocking_permit: Arc::new(Semaphore::new(1)),
            shutdown,
            stop_requested,
            failure: Arc::default(),
            trace_sink: None,
        }
    }

    /// The runtime of a simulated host. Everything runs on the one thread that runs the simulation. Libraries that own
    /// threads ([`Self::run_outside_simulation`]) run on `real_runtime`, which has threads of its own. `network` opens
    /// the connections to other hosts ([`Self::network`]).
    pub fn simulated(
        clock: Arc<dyn Clock>,
        rng: Arc<dyn Rng>,
        real_runtime: Handle,
        network: impl Any + Send + Sync,
    ) -> Self {
        let network = Some(Arc::new(network) as _);
        Self { threads: Threads::Simulated(real_runtime), network, ..Self::new(clock, rng) }
    }

    /// Returns the same runtime with a sink for its traces.
    #[must_use]
    pub fn with_trace_sink(self, sink: Arc<dyn TraceSink>) -> Self {
        Self { trace_sink: Some(sink), ..self }
    }

    /// Begins a trace, which records nothing if this runtime has no sink.
    pub fn trace(&self, origin: Origin) -> Trace {
        self.trace_sink.clone().map(|sink| Trace::begin(sink, origin)).unwrap_or_default()
    }

    /// Whether this is a simulated host.
    pub fn is_simulated(&self) -> bool {
        matches!(self.threads, Threads::Simulated(_))
    }

    /// Spawns a task that may end by itself, and is cancelled when shutdown begins.
    pub fn spawn_until_shutdown(&self, name: &'static str, future: impl Future<Output = ()> + Send + 'static) {
        let until_shutdown = self.shutdown.clone().run_until_cancelled_owned(Box::pin(future));
        self.spawn(TaskKind::Request, name, until_shutdown.map(drop));
    }

    /// Adds threads for [`Self::background`] to the current tokio runtime, on which it must be called.
    #[must_use]
    pub fn with_background(self, background: &Background) -> Self {
        Self { threads: Threads::Dedicated { tasks: Handle::current(), background: background.threads() }, ..self }
    }

    /// Returns the same runtime for work that no reader waits for. Its tasks and the threads that they start have a
    /// lower priority, if there are background threads.
    #[must_use]
    pub fn background(&self) -> Self {
        match &self.threads {
            Threads::Dedicated { background, .. } => {
                let threads = Threads::Dedicated { tasks: background.shared.clone(), background: background.clone() };
                Self { threads, ..self.clone() }
            }
            _ => self.clone(),
        }
    }

    /// Like [`Self::background`], but all tasks run on one thread. This suits tasks that hand work to each other, like
    /// those of a Raft group: on several threads each handover would wake another thread. Each call returns the next
    /// background thread.
    #[must_use]
    pub fn background_thread(&self) -> Self {
        match &self.threads {
            Threads::Dedicated { background, .. } => {
                let threads = Threads::Dedicated { tasks: background.next_thread(), background: background.clone() };
                Self { threads, ..self.clone() }
            }
            _ => self.clone(),
        }
    }

    /// Returns the same runtime with its tasks on another tokio runtime. A simulated host ignores this, because it has
    /// only one.
    #[must_use]
    pub fn on_runtime(&self, tokio_runtime: Handle) -> Self {
        let background = match &self.threads {
            Threads::Current => BackgroundHandles::new(tokio_runtime.clone()),
            Threads::Dedicated { background, .. } => background.clone(),
            Threads::Simulated(_) => return self.clone(),
        };
        Self { threads: Threads::Dedicated { tasks: tokio_runtime, background }, ..self.clone() }
    }

    fn tokio_runtime(&self) -> Handle {
        match &self.threads {
            Threads::Dedicated { tasks, .. } => tasks.clone(),
            _ => Handle::current(),
        }
    }

    /// Returns the same runtime with a child shutdown: it can be shut down alone, and also stops with its parent.
    #[must_use]
    pub fn child(&self) -> Self {
        Self { shutdown: self.shutdown.child_token(), ..self.clone() }
    }

    /// Returns the same runtime with a separate shutdown, which this one's does not trigger: for parts that are
    /// stopped later.
    #[must_use]
    pub fn with_separate_shutdown(&self) -> Self {
        Self { shutdown: CancellationToken::new(), ..self.clone() }
    }

    /// Nanoseconds since the Unix epoch.
    pub fn now_nanos(&self) -> u64 {
        self.clock.now_nanos()
    }

    /// Microseconds since the Unix epoch.
    pub fn now_micros(&self) -> i64 {
        i64::try_from(self.clock.now_nanos() / 1_000).expect("u64 nanoseconds in microseconds fit i64")
    }

    /// Milliseconds since the Unix epoch.
    pub fn now_millis(&self) -> u64 {
        self.clock.now_nanos() / 1_000_000
    }

    /// 128 random bits, for the ids of writes, nodes and clusters.
    pub fn random_id(&self) -> u128 {
        self.rng.next_u128()
    }

    /// The current time on a monotonic clock.
    pub fn instant(&self) -> tokio::time::Instant {
        tokio::time::Instant::now()
    }

    /// Sleeps. To wait for a condition, use a channel instead.
    pub async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    /// The pause of a periodic task: about `interval`, up to a moment at which other such tasks wake too. Waking a thread
    /// costs more than most of them do, and a node has several for each replica.
    pub fn aligned(&self, interval: Duration) -> Duration {
        align(Duration::from_nanos(self.now_nanos()), interval)
    }

    /// Spawns a task with the given name.
    pub fn spawn<F>(&self, kind: TaskKind, name: &'static str, future: F) -> JoinHandle<()>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let of_service = (kind == TaskKind::Service).then(|| self.clone());
        self.tokio_runtime().spawn(async move {
            // The panic hook has logged the panic.
            let panicked = AssertUnwindSafe(future).catch_unwind().await.is_err();
            if let Some(runtime) = of_service.filter(|runtime| panicked || !runtime.is_shutting_down()) {
                let how = if panicked { "panicked" } else { "ended before shutdown" };
                runtime.fail(format!("task {name} {how}"));
            }
        })
    }

    /// Runs a future on this runtime's threads. The future is dropped when the caller is, and its panic continues in
    /// the caller. The future records into the caller's trace.
    pub async fn run<F>(&self, future: F) -> F::Output
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let Threads::Dedicated { tasks, .. } = &self.threads else { return future.await };
        match AbortOnDropHandle::new(tasks.spawn(trace::current().scope(future))).await {
            Ok(output) => output,
            Err(ended) => match ended.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                // The tokio runtime is gone, and the current one soon will be.
                Err(_) => std::future::pending().await,
            },
        }
    }

    /// Returns the same runtime with another way to open connections, such as one with TLS.
    #[must_use]
    pub fn with_network(self, network: impl Any + Send + Sync) -> Self {
        Self { network: Some(Arc::new(network)), ..self }
    }

    /// What opens the connections of this process, if it was given as a `T`. The transport defines that type.
    pub fn network<T: 'static>(&self) -> Option<&T> {
        self.network.as_deref()?.downcast_ref()
    }

    /// The tokio runtime of this runtime's tasks; `None` if they run on that of their caller.
    pub fn dedicated_threads(&self) -> Option<&Handle> {
        match &self.threads {
            Threads::Dedicated { tasks, .. } => Some(tasks),
            _ => None,
        }
    }

    /// Runs work that blocks on a disk or computes for long, on a thread that may block.
    ///
    /// # Errors
    /// When the work panics or the tokio runtime is being shut down.
    pub async fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
        let done = match self.threads {
            Threads::Simulated(_) => std::panic::catch_unwind(AssertUnwindSafe(work)).ok(),
            _ => self.tokio_runtime().spawn_blocking(work).await.ok(),
        };
        done.ok_or_else(|| io::Error::other("blocking work panicked or was cancelled"))
    }

    /// Like [`Self::blocking`], for work that keeps a processor and the disk busy for seconds. Only one such piece of
    /// work runs at a time in this process, so that requests compete with at most one of them.
    ///
    /// # Errors
    /// As `blocking`, and when shutdown begins while the work is still queued.
    pub async fn blocking_serialized<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        let permit = tokio::select! {
            biased;
            permit = Arc::clone(&self.blocking_permit).acquire_owned() => permit.map_err(io::Error::other)?,
            () = self.shutdown_begun() => return Err(io::Error::other("shut down while the work was queued")),
        };
        let work = move || {
            // The work itself holds the permit, because it goes on even if the caller is dropped.
            let _permit = permit;
            work()
        };
        self.blocking(work).await
    }

    /// Runs a future of a library that owns threads or timers. In a simulation it takes no simulated time and nothing
    /// else runs meanwhile, so that its threads cannot influence the result. Otherwise it is simply awaited.
    pub async fn run_outside_simulation<F>(&self, future: F) -> F::Output
    where
        F: Future + Send,
        F::Output: Send,
    {
        match &self.threads {
            Threads::Simulated(real_runtime) => std::thread::scope(|scope| {
                let joined = scope.spawn(|| real_runtime.block_on(future)).join();
                joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            }),
            _ => future.await,
        }
    }

    /// Asks the process to stop, on a signal or an operator's request.
    pub fn request_stop(&self) {
        self.stop_requested.cancel();
    }

    /// Returns once the process is asked to stop.
    pub async fn stop_requested(&self) {
        self.stop_requested.cancelled().await;
    }

    /// Reports that the process cannot continue. The code that runs it then stops it with an error ([`Self::failed`]).
    pub fn fail(&self, why: String) {
        tracing::error!(why, "the process cannot continue");
        // Only the first reason is kept.
        let _ = self.failure.why.set(why);
        self.failure.happened.cancel();
    }

    /// Waits until the process cannot continue, and returns the reason.
    pub async fn failed(&self) -> String {
        self.failure.happened.cancelled().await;
        self.failure.why.get().cloned().unwrap_or_default()
    }

    /// Asks everything that was started from this runtime to stop.
    pub fn begin_shutdown(&self) {
        self.shutdown.cancel();
    }

    /// Whether shutdown has begun.
    pub fn is_shutting_down(&self) -> bool {
        self.shutdown.is_cancelled()
    }

    /// A token that is cancelled when shutdown begins, for libraries that take one.
    pub fn shutdown_token(&self) -> CancellationToken {
        self.shutdown.clone()
    }

    /// Returns when shutdown begins.
    pub async fn shutdown_begun(&self) {
        self.shutdown.cancelled().await;
    }

    /// Sleeps until the duration has passed (returns false) or shutdown begins (returns true).
    pub async fn sleep_or_shutdown(&self, duration: Duration) -> bool {
        tokio::select! {
            () = self.sleep(duration) => false,
            () = self.shutdown_begun() => true,
        }
    }
}
