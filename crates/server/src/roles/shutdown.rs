//! Graceful shutdown: signals, readiness while the process stops, and draining, so that a rolling restart fails no
//! request.
//!
//! After SIGTERM a process reports that it is not ready. A router or query service goes on serving for
//! `shutdown.initial_wait`, because load balancers send it requests until they notice. Meanwhile every HTTP/1.1
//! response closes its connection: if the server closed an idle connection instead, it could miss the next request.
//! Then the port closes. Clients with HTTP/2 are sent `GOAWAY`, and requests in progress complete.
//!
//! Ctrl-C, or a second signal, ends the wait.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header::{CONNECTION, HeaderValue};
use axum::http::{HeaderMap, Version};
use axum::response::Response;
use futures::FutureExt;
use futures::future::{Either, Map};
use granary_api::Readiness;
use granary_runtime::{Runtime, TaskKind};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

/// The signals that asked the process to stop. Cheap to clone.
#[derive(Debug, Clone)]
pub struct StopSignals {
    /// Whether there was a signal. Read for every request, so it has no lock.
    stopping: Arc<AtomicBool>,
    /// Whether the process should stop without waiting for load balancers.
    at_once: watch::Receiver<bool>,
}

impl StopSignals {
    /// Starts to listen for Ctrl-C and SIGTERM, which request the runtime's stop. Called once for each process, before
    /// anything else starts, so that no signal is lost.
    ///
    /// # Errors
    /// When the signal handlers cannot be installed.
    pub fn listen(runtime: &Runtime) -> anyhow::Result<Self> {
        let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
        let (stop_at_once, at_once) = watch::channel(false);
        let signals = Self { stopping: Arc::default(), at_once };
        let (stopping, stopped) = (Arc::clone(&signals.stopping), runtime.clone());
        runtime.spawn(TaskKind::Request, "signals", async move {
            let is_interrupt = tokio::select! {
                _ = interrupt.recv() => true,
                _ = terminate.recv() => false,
            };
            stopping.store(true, Ordering::Relaxed);
            stopped.request_stop();
            if !is_interrupt {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
            }
            stop_at_once.send_replace(true);
        });
        Ok(signals)
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Relaxed)
    }

    /// Adds to `readiness` that a process that was asked to stop is not ready.
    pub(crate) fn readiness(&self, readiness: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Readiness {
        let signals = self.clone();
        Arc::new(move || if signals.is_stopping() { Err("the process is stopping".to_owned()) } else { readiness() })
    }

    /// Reports to gRPC health checks that `service` stops, and waits until load balancers have noticed, at most
    /// `initial_wait`. Returns at once if the process cannot continue.
    pub(crate) async fn drain(
        &self,
        runtime: &Runtime,
        health: &HealthReporter,
        service: &str,
        initial_wait: Duration,
    ) {
        for service in ["", service] {
            health.set_service_status(service, ServingStatus::NotServing).await;
        }
        tracing::info!(?initial_wait, "stopping, still serving until load balancers have noticed");
        let mut at_once = self.at_once.clone();
        tokio::select! {
            () = runtime.sleep(initial_wait) => {}
            _ = at_once.wait_for(|at_once| *at_once) => {}
            _ = runtime.failed() => {}
        }
    }
}

/// A service whose HTTP/1.1 responses close their connections once the process was asked to stop.
#[derive(Debug, Clone)]
pub(crate) struct ClosesConnections<S> {
    service: S,
    signals: StopSignals,
}

impl<S> ClosesConnections<S> {
    pub(crate) fn new(service: S, signals: &StopSignals) -> Self {
        Self { service, signals: signals.clone() }
    }
}

type HttpResult = Result<Response, Infallible>;

impl<S> tower::Service<Request> for ClosesConnections<S>
where
    S: tower::Service<Request, Response = Response, Error = Infallible>,
{
    type Response = Response;
    type Error = Infallible;
    type Future = Either<S::Future, Map<S::Future, fn(HttpResult) -> HttpResult>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        // HTTP/2 has no such header. There the server sends `GOAWAY` when the port closes.
        let closes = request.version() < Version::HTTP_2 && self.signals.is_stopping();
        let response = self.service.call(request);
        if closes { Either::Right(response.map(close_connection)) } else { Either::Left(response) }
    }
}

fn close_connection(result: HttpResult) -> HttpResult {
    result.map(|mut response| {
        let headers: &mut HeaderMap = response.headers_mut();
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
        response
    })
}
