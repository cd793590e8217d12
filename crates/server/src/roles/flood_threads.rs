//! Low-priority threads for the connections of clients that ignore throttling (ADR 52).
//!
//! A refusal costs almost as much as a get, and tokio has no priorities. On the same threads, the requests of other
//! principals would wait behind hundreds of refusals.

use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use granary_api::FloodDetector;
use granary_runtime::{Runtime, background_runtime};
use tokio::runtime::Builder;

use crate::metrics::FloodingConnections;

/// The threads of one port, one for each processor. They start with the first flood.
pub(super) struct FloodThreads {
    runtime: Runtime,
    threads: OnceLock<Option<tokio::runtime::Runtime>>,
    connections: FloodingConnections,
}

impl FloodThreads {
    pub(super) fn new(runtime: Runtime, connections: FloodingConnections) -> Arc<Self> {
        Arc::new(Self { runtime, threads: OnceLock::new(), connections })
    }

    /// Runs a connection to its end: in the calling task, but on these threads during a flood. Requests run where their
    /// connection has received them.
    pub(super) async fn run(self: Arc<Self>, flood: Arc<FloodDetector>, mut connection: BoxFuture<'static, ()>) {
        loop {
            tokio::select! {
                biased;
                () = flood.begins() => {}
                () = &mut connection => return,
            }
            let _counted = self.connections.count_one();
            let (flood, runtime) = (Arc::clone(&flood), self.runtime.clone());
            let during_flood = async move {
                tokio::select! {
                    () = &mut connection => None,
                    () = flood.ends(&runtime) => Some(connection),
                }
            };
            let Some(open) = self.low_priority().run(during_flood).await else { return };
            connection = open;
        }
    }

    fn low_priority(&self) -> Runtime {
        let threads = self.threads.get_or_init(|| {
            let started = background_runtime(Builder::new_multi_thread().thread_name("flood"));
            started.inspect_err(|error| tracing::warn!(%error, "cannot start the threads for floods")).ok()
        });
        threads.as_ref().map_or_else(|| self.runtime.clone(), |it| self.runtime.on_runtime(it.handle().clone()))
    }
}

impl Drop for FloodThreads {
    fn drop(&mut self) {
        if let Some(threads) = self.threads.take().flatten() {
            threads.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;
    use std::time::Duration;

    use futures::FutureExt;
    use futures::future::poll_fn;
    use prometheus::{Registry, TextEncoder};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test]
    async fn a_connection_changes_threads_for_the_time_of_a_flood() {
        let flood = Arc::<FloodDetector>::default();
        flood.note_request("a");
        flood.note_refusal(600 * SECOND, 600 * SECOND, Runtime::system().instant());
        let registry = Registry::new();
        let connections = FloodingConnections::register(&registry).expect("the name is free");
        // Each move polls the connection.
        let runs_on_flood_thread = |expected: bool| {
            let registry = registry.clone();
            poll_fn(move |_| {
                let is_there = std::thread::current().name() == Some("flood");
                let gauge = TextEncoder::new().encode_to_string(&registry.gather()).expect("valid");
                assert!(gauge.ends_with(if is_there { " 1\n" } else { " 0\n" }), "{gauge}");
                if is_there == expected { Poll::Ready(()) } else { Poll::Pending }
            })
        };
        let (there, back) = (runs_on_flood_thread(true), runs_on_flood_thread(false));
        let detector = Arc::clone(&flood);
        let connection = async move {
            there.await;
            detector.note_request("b");
            back.await;
        };
        let run = FloodThreads::new(Runtime::system(), connections).run(flood, connection.boxed());
        tokio::time::timeout(60 * SECOND, run).await.expect("the connection has moved there and back");
    }

    #[tokio::test]
    async fn a_flood_lasts_until_its_delays_are_over_or_a_second_principal_appears() {
        let (runtime, flood) = (Runtime::system(), FloodDetector::default());
        let earlier = runtime.instant() - 2 * SECOND + SECOND / 50;
        flood.note_request("a");
        flood.note_refusal(SECOND, SECOND, earlier);
        tokio::time::timeout(60 * SECOND, flood.ends(&runtime)).await.expect("the flood ends after 20 ms");
        assert!(flood.begins().now_or_never().is_none());

        flood.note_refusal(600 * SECOND, 600 * SECOND, earlier);
        flood.note_refusal(SECOND, SECOND, earlier);
        let mut ends = flood.ends(&runtime).boxed();
        assert!(ends.as_mut().now_or_never().is_none(), "the client still waits for a refusal");
        flood.note_request("b");
        assert!(ends.now_or_never().is_some());
    }

    #[test]
    fn bursts_and_shared_connections_are_no_floods() {
        let short = SECOND / 100;
        for (second_principal, delay, delay_max, expected) in [
            ("a", SECOND, SECOND, true),
            ("a", short, short, true),
            ("a", short, SECOND, false),
            ("b", SECOND, SECOND, false),
        ] {
            let flood = FloodDetector::default();
            flood.note_request("a");
            flood.note_request(second_principal);
            flood.note_refusal(delay, delay_max, Runtime::system().instant());
            assert_eq!(flood.begins().now_or_never().is_some(), expected);
        }
    }
}
