//! Background threads, for work that no reader waits for: Raft logs and apply, checkpoints, batches of puts,
//! compaction, queries.
//!
//! They have a lower priority, so that on a busy machine the threads that serve reads get the processors first (ADR
//! 20).

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::oneshot;

use crate::deferred_wakes::wake_before_park;

/// What is added to the niceness of the process. When both want to run, such a thread gets a third of the time of one
/// with the process's priority. That is enough to commit writes while reads take all they can.
const NICENESS: i32 = 5;

/// Only the Raft groups of one thread share messages and syncs, and they do less than half of a node's work.
const PROCESSORS_PER_SINGLE_THREAD: usize = 2;

/// The background threads of a process: a pool that shares all work, and single threads that keep their tasks.
#[derive(Debug)]
pub struct Background {
    shared: Runtime,
    single: Vec<SingleThread>,
}

impl Background {
    /// Starts the threads.
    ///
    /// # Errors
    /// When the operating system cannot start a thread.
    pub fn start() -> io::Result<Self> {
        let shared =
            background_runtime(Builder::new_multi_thread().thread_name("background").on_thread_park(wake_before_park))?;
        let count = thread::available_parallelism().map_or(1, usize::from).div_ceil(PROCESSORS_PER_SINGLE_THREAD);
        let single = (0..count).map(|_| SingleThread::start()).collect::<Result<_, _>>()?;
        Ok(Self { shared, single })
    }

    pub(crate) fn threads(&self) -> BackgroundHandles {
        let single = self.single.iter().map(|single| single.handle.clone()).collect();
        BackgroundHandles { single, ..BackgroundHandles::new(self.shared.handle().clone()) }
    }
}

/// A thread whose tasks stay on it. It ends when this is dropped.
#[derive(Debug)]
struct SingleThread {
    handle: Handle,
    /// Dropping the sender ends the thread.
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl SingleThread {
    fn start() -> io::Result<Self> {
        let runtime = background_runtime(
            Builder::new_current_thread().thread_name("background-wait").on_thread_park(wake_before_park),
        )?;
        let handle = runtime.handle().clone();
        let (stop, stopped) = oneshot::channel::<()>();
        let run = move || {
            lower_priority();
            // The receiver returns an error when the sender is dropped.
            drop(runtime.block_on(stopped));
        };
        let thread = thread::Builder::new().name("background-one".to_owned()).spawn(run)?;
        Ok(Self { handle, stop: Some(stop), thread: Some(thread) })
    }
}

impl Drop for SingleThread {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            // The thread only runs tasks, and tokio catches their panics.
            drop(thread.join());
        }
    }
}

/// Handles to the runtimes with low-priority threads.
#[derive(Debug, Clone)]
pub(crate) struct BackgroundHandles {
    pub(crate) shared: Handle,
    single: Arc<[Handle]>,
    /// How many times a single thread was handed out. They are handed out in turn.
    assigned: Arc<AtomicUsize>,
}

impl BackgroundHandles {
    /// Handles to one runtime, without single threads.
    pub(crate) fn new(shared: Handle) -> Self {
        Self { shared, single: Arc::new([]), assigned: Arc::default() }
    }

    /// Returns the next single thread, or the shared pool if there are none.
    pub(crate) fn next_thread(&self) -> Handle {
        let next = self.assigned.fetch_add(1, Ordering::Relaxed).checked_rem(self.single.len());
        next.map_or(&self.shared, |next| &self.single[next]).clone()
    }
}

/// Starts a runtime whose threads have a lower priority.
///
/// # Errors
/// When threads cannot be started.
pub fn background_runtime(builder: &mut Builder) -> io::Result<Runtime> {
    builder.on_thread_start(lower_priority).enable_all().build()
}

thread_local! {
    static HAS_LOW_PRIORITY: Cell<bool> = const { Cell::new(false) };
}

/// Whether the calling thread belongs to a [`background_runtime`].
pub fn has_low_priority() -> bool {
    HAS_LOW_PRIORITY.get()
}

/// Lowers the priority of this thread and of those that it starts.
#[expect(unsafe_code, reason = "the standard library has no wrapper for the system calls")]
fn lower_priority() {
    HAS_LOW_PRIORITY.set(true);
    // Only on Linux does each thread have a niceness of its own. 0 is this thread, the process id the main thread.
    // SAFETY: the calls take and return only numbers.
    let lower = || unsafe {
        libc::setpriority(libc::PRIO_PROCESS, 0, libc::getpriority(libc::PRIO_PROCESS, std::process::id()) + NICENESS)
    };
    // Not fatal: reads only wait longer.
    if cfg!(target_os = "linux") && lower() != 0 {
        tracing::warn!(error = %io::Error::last_os_error(), "cannot lower the priority of a background thread");
    }
}
