//! Wake-ups of other threads that a background thread defers until it has run its other ready tasks.
//!
//! For example, one sync of the Raft log lets twenty groups respond. The threads of the connections have a higher priority, so
//! the first response would interrupt the groups, and each response would get a system call and a packet of its own. With
//! deferred wake-ups, all twenty are sent in one message. A thread that has nothing else to do wakes at once.

use std::cell::OnceCell;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

/// A thread that stays busy wakes when it has deferred nothing more for this long, for example because it applies a long entry.
const QUIET_TIME: Duration = Duration::from_millis(1);
/// Otherwise it wakes after this time, or after the first turn of a task that ends later.
const DELAY_MAX: Duration = Duration::from_millis(10);

thread_local! {
    /// Only set on background threads, with the task that runs [`Deferred::limit_delays`].
    static DEFERRED: OnceCell<(Arc<Deferred>, AbortOnDropHandle<()>)> = const { OnceCell::new() };
}

/// The deferred wake-ups of one thread.
#[derive(Default)]
struct Deferred {
    wakers: Mutex<Vec<Waker>>,
    has_wakers: Notify,
    has_woken: Notify,
}

impl Deferred {
    fn push(&self, waker: &Waker) {
        let mut wakers = self.wakers.lock();
        wakers.push(waker.clone());
        let is_first = wakers.len() == 1;
        drop(wakers);
        if is_first {
            self.has_wakers.notify_one();
        }
    }

    fn wake_all(&self) {
        let wakers = std::mem::take(&mut *self.wakers.lock());
        if !wakers.is_empty() {
            self.has_woken.notify_waiters();
        }
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Wakes for a thread that stays busy.
    async fn limit_delays(self: Arc<Self>) {
        loop {
            self.has_wakers.notified().await;
            // A timer that is left would wake the thread after it has parked.
            tokio::select! {
                biased;
                () = self.has_woken.notified() => {}
                () = self.wait_until_quiet() => self.wake_all(),
            }
        }
    }

    async fn wait_until_quiet(&self) {
        let (deadline, mut count) = (Instant::now() + DELAY_MAX, 0);
        while std::mem::replace(&mut count, self.wakers.lock().len()) < count && Instant::now() < deadline {
            sleep(QUIET_TIME).await;
        }
    }
}

impl Drop for Deferred {
    fn drop(&mut self) {
        self.wake_all();
    }
}

/// A background thread calls this each time before it parks. From the first call on, the thread defers its wake-ups.
pub(crate) fn wake_before_park() {
    let start = || {
        let deferred = Arc::<Deferred>::default();
        (Arc::clone(&deferred), AbortOnDropHandle::new(tokio::spawn(deferred.limit_delays())))
    };
    DEFERRED.with(|deferred| deferred.get_or_init(start).0.wake_all());
}

/// On a background thread, wakes after the tasks that are ready there have run. On any other thread, wakes at once. The caller must
/// not block its thread until the woken task has run.
pub fn wake_deferred(waker: &Waker) {
    if DEFERRED.try_with(|deferred| deferred.get().map(|(deferred, _)| deferred.push(waker))).ok().flatten().is_none() {
        waker.wake_by_ref();
    }
}

/// Awaits a future whose wake-ups by background threads are deferred ([`wake_deferred`]).
pub async fn with_deferred_wakes<F: Future>(future: F) -> F::Output {
    let (mut future, mut wakers) = (pin!(future), None::<(Waker, Waker)>);
    poll_fn(|context| {
        wakers.take_if(|(own, _)| !own.will_wake(context.waker()));
        let new = || (context.waker().clone(), Arc::new(Deferring(context.waker().clone())).into());
        future.as_mut().poll(&mut Context::from_waker(&wakers.get_or_insert_with(new).1))
    })
    .await
}

struct Deferring(Waker);

impl Wake for Deferring {
    fn wake(self: Arc<Self>) {
        wake_deferred(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc;

    use super::*;
    use crate::{Background, Runtime};

    struct Report(mpsc::UnboundedSender<&'static str>);

    impl Wake for Report {
        fn wake(self: Arc<Self>) {
            self.0.send("woken").expect("the test is running");
        }
    }

    /// Requests a wake-up, and returns the channel on which it is reported.
    fn request_wake() -> (mpsc::UnboundedSender<&'static str>, mpsc::UnboundedReceiver<&'static str>) {
        let (sender, events) = mpsc::unbounded_channel();
        wake_deferred(&Arc::new(Report(sender.clone())).into());
        (sender, events)
    }

    /// Runs a test on a background thread that has parked before.
    fn on_background_thread(test: impl Future<Output = ()> + Send + 'static) {
        let background = Background::start().expect("threads");
        tokio::runtime::Runtime::new().expect("threads").block_on(async {
            let thread = Runtime::system().with_background(&background).background_thread();
            while !thread.run(async { DEFERRED.with(|deferred| deferred.get().is_some()) }).await {}
            tokio::time::timeout(Duration::from_secs(60), thread.run(test)).await.expect("the wake-up");
        });
    }

    #[test]
    fn other_threads_wake_at_once() {
        assert_eq!(request_wake().1.try_recv(), Ok("woken"));
    }

    #[test]
    fn a_background_thread_runs_its_ready_tasks_before_it_wakes() {
        on_background_thread(async {
            let (sender, mut events) = request_wake();
            tokio::spawn(async move { sender.send("other task") });
            assert_eq!([events.recv().await, events.recv().await], [Some("other task"), Some("woken")]);
        });
    }

    #[test]
    fn a_thread_that_never_parks_and_keeps_deferring_wakes_too() {
        on_background_thread(async {
            let (_sender, mut events) = request_wake();
            while events.try_recv().is_err() {
                wake_deferred(Waker::noop());
                tokio::task::yield_now().await;
            }
        });
    }
}
