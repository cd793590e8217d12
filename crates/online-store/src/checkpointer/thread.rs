//! A thread that runs the checkpointers of several stores, one bounded step of each in turn.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

use super::Progress;
use crate::inner::Inner;
use crate::storage::checkpointer_state::Driver;

/// How often the thread looks at a store whose worker another thread has locked.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);

/// A thread for the checkpointers of any number of stores. It ends when this and all those stores are gone.
#[derive(Debug, Clone)]
pub struct CheckpointerThread {
    wake: mpsc::SyncSender<()>,
    add: mpsc::Sender<Scheduled>,
    pub(crate) large_merges: Arc<Semaphore>,
}

/// A store of the thread. On drop it marks the checkpointer as ended, even if it never ran or the thread panicked.
#[derive(Debug)]
struct Scheduled {
    store: Arc<Inner>,
    /// When it needs its next step even without a change; `None` for at once.
    due: Option<Instant>,
}

impl Drop for Scheduled {
    fn drop(&mut self) {
        self.store.ended();
    }
}

impl CheckpointerThread {
    /// Starts the thread, with the priority of the calling one.
    ///
    /// # Errors
    /// When the operating system cannot start a thread.
    #[expect(clippy::disallowed_methods, reason = "the simulation steps the checkpointer without this thread")]
    pub fn start() -> io::Result<Self> {
        let ((wake, woken), (add, added)) = (mpsc::sync_channel(1), mpsc::channel());
        std::thread::Builder::new().name("granary-checkpoint".to_owned()).spawn(move || run(&woken, &added))?;
        Ok(Self { wake, add, large_merges: Arc::new(Semaphore::new(1)) })
    }

    pub(crate) fn driver(&self) -> Driver {
        Driver::Thread { wake: self.wake.clone(), has_changed: AtomicBool::new(false) }
    }

    pub(crate) fn add(&self, store: Arc<Inner>) {
        drop(self.add.send(Scheduled { store, due: None }));
        let _ = self.wake.try_send(());
    }
}

#[expect(clippy::disallowed_methods, reason = "the simulation steps the checkpointer without this thread")]
fn run(woken: &mpsc::Receiver<()>, added: &mpsc::Receiver<Scheduled>) {
    let mut stores = Vec::new();
    loop {
        let now = Instant::now();
        stores.extend(added.try_iter());
        stores.retain_mut(|scheduled| scheduled.step_if_due(now));
        match stores.iter().map(|scheduled| scheduled.due).min() {
            Some(Some(due)) => _ = woken.recv_timeout(due.saturating_duration_since(Instant::now())),
            None if woken.recv().is_err() => return,
            Some(None) | None => {}
        }
    }
}

impl Scheduled {
    /// Returns whether the checkpointer goes on.
    fn step_if_due(&mut self, now: Instant) -> bool {
        let store = &self.store;
        let has_changed =
            matches!(&store.driver, Driver::Thread { has_changed, .. } if has_changed.swap(false, Ordering::SeqCst));
        if has_changed || self.due <= Some(now) {
            self.due = match store.worker.try_lock().map(|worker| store.step_with(worker, Some(now))) {
                Some(Progress::Ended) => return false,
                Some(Progress::Worked) => None,
                Some(Progress::Idle { until }) => until,
                None => Some(now + BUSY_INTERVAL),
            };
        }
        true
    }
}
