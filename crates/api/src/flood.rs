//! Detects that a connection is part of a flood: its principal keeps sending requests that are throttled.

use std::sync::OnceLock;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use granary_runtime::Runtime;
use tokio::sync::watch;
use tokio::time::Instant;

/// A flood ends this long after the end of its last long delay. During a delay, a client may be silent only because it
/// waits for the response.
const QUIET_PERIOD: Duration = Duration::from_secs(1);
/// A refusal with a shorter delay belongs to a burst, unless the request's timeout has limited the delay.
const LONG_DELAY: Duration = Duration::from_millis(100);

/// The state of one connection.
#[derive(Debug, Default)]
pub struct FloodDetector {
    first_principal: OnceLock<String>,
    /// A proxy's connection never counts as flooded, because other principals would suffer.
    has_several_principals: AtomicBool,
    /// When the flood ends. Only a change to or from `None` notifies the receiver.
    flooded_until: watch::Sender<Option<Instant>>,
}

impl FloodDetector {
    /// Notes the principal of a request.
    pub fn note_request(&self, principal: &str) {
        if self.first_principal.get_or_init(|| principal.to_owned()) != principal
            && !self.has_several_principals.swap(true, Relaxed)
        {
            self.flooded_until.send_replace(None);
        }
    }

    /// Notes the delay of a refusal, and the longest delay that its request allows.
    pub fn note_refusal(&self, delay: Duration, delay_max: Duration, now: Instant) {
        if delay < LONG_DELAY.min(delay_max / 2) {
            return;
        }
        self.flooded_until.send_if_modified(|until| {
            // Checked under the channel's lock, so that no flood begins after `note_request` has ended the last one.
            if self.has_several_principals.load(Relaxed) {
                return false;
            }
            let is_new = until.is_none();
            *until = (*until).max(Some(now + delay + QUIET_PERIOD));
            is_new
        });
    }

    /// Waits for a flood.
    pub async fn begins(&self) {
        let mut changes = self.flooded_until.subscribe();
        drop(changes.wait_for(Option::is_some).await);
    }

    /// Waits for the end of a flood.
    pub async fn ends(&self, runtime: &Runtime) {
        let mut changes = self.flooded_until.subscribe();
        loop {
            let now = runtime.instant();
            self.flooded_until.send_if_modified(|until| until.take_if(|until| *until <= now).is_some());
            let until = *changes.borrow_and_update();
            let Some(until) = until else { return };
            tokio::time::timeout_at(until, changes.changed()).await.ok();
        }
    }
}
