//! Calls the replicas of a shard, one after the other, until one responds.

use std::future::Future;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use granary_catalog::CatalogView;
use granary_runtime::{Quantile, Runtime, trace};
use granary_transport::Channel;
use granary_types::{Error, ErrorKind, NodeId, ShardId};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::hedging::hedged;
use crate::node_health::NodeHealth;
use crate::replica_selector::ReplicaSelector;
use crate::{Deadline, LeaderCache, Metrics, ReplicaCallError, ReplicaPolicy, RetryBudget, Settings};

/// The span of one attempt.
const CALL_SPAN: &str = "node.call";

/// The response of a shard.
#[derive(Debug, Clone)]
pub struct ShardResponse<T> {
    /// The response of the replica that answered.
    pub response: T,
    /// Whether an earlier attempt of the same call may have been applied.
    pub may_have_run_before: bool,
}

/// Why no replica of a shard answered.
#[derive(Debug, Clone)]
pub struct ShardCallError {
    /// The error of the last attempt.
    pub error: ReplicaCallError,
    /// Whether any of the attempts may have been applied.
    pub may_have_run: bool,
}

impl ShardCallError {
    /// The error of a call of which nothing was sent.
    pub fn nothing_sent(error: ReplicaCallError) -> Self {
        Self { error, may_have_run: false }
    }
}

/// A client for the replicas of all shards in a catalog.
#[derive(Debug)]
pub struct ReplicaClient {
    runtime: Runtime,
    catalog: watch::Receiver<Arc<CatalogView>>,
    settings: Settings,
    metrics: Metrics,
    leaders: LeaderCache,
    health: Arc<NodeHealth>,
    retry_budget: RetryBudget,
    /// The latency of reads that may be hedged.
    hedge_after: Mutex<Quantile>,
    /// Counts the reads that any node may answer.
    turns: AtomicU64,
}

impl ReplicaClient {
    /// Creates a client that finds replicas in `catalog`.
    pub fn new(
        runtime: &Runtime,
        catalog: watch::Receiver<Arc<CatalogView>>,
        settings: Settings,
        metrics: Metrics,
    ) -> Self {
        Self {
            leaders: LeaderCache::default(),
            health: NodeHealth::new(runtime, catalog.clone(), settings.clone()),
            retry_budget: RetryBudget::new(&settings, runtime.instant()),
            hedge_after: settings.hedging.unwrap_or_default().first_delay().into(),
            turns: AtomicU64::default(),
            runtime: runtime.clone(),
            catalog,
            settings,
            metrics,
        }
    }

    /// The leaders that are known.
    pub fn leaders(&self) -> &LeaderCache {
        &self.leaders
    }

    /// The nodes that have not responded to their last call or probe.
    pub fn unhealthy_nodes(&self) -> Vec<NodeId> {
        self.health.unhealthy()
    }

    /// Probes all nodes once in the background, so that [`Self::is_cut_off`] holds without requests too.
    pub fn probe_nodes(&self) {
        let view = Arc::clone(&self.catalog.borrow());
        view.nodes().iter().for_each(|node| self.health.suspect(node.id));
    }

    /// Has a node probed, after a call that did not go through [`Self::call`] has failed.
    pub(crate) fn suspect(&self, node: NodeId) {
        self.health.suspect(node);
    }

    /// Refuses a call that needs the meta group while [`Self::is_cut_off`].
    ///
    /// # Errors
    /// `Unavailable`.
    pub fn check_reach(&self) -> Result<(), Error> {
        if self.is_cut_off() { Err(ReplicaCallError::CutOff.into_error()) } else { Ok(()) }
    }

    /// Whether silent nodes keep most shards from this client. Another client may well reach them.
    pub fn is_cut_off(&self) -> bool {
        let view = Arc::clone(&self.catalog.borrow());
        2 * view.shards().iter().filter(|shard| self.health.is_cut_off_from(shard)).count() > view.shards().len()
    }

    /// The retries that may still be made.
    pub fn retry_budget(&self) -> &RetryBudget {
        &self.retry_budget
    }

    /// The connection to the node at `address` (`host:port`).
    ///
    /// # Errors
    /// `Internal` if the address is invalid.
    pub fn channel(&self, address: &str) -> Result<Channel, Error> {
        let invalid = |error| format!("the catalog has a node whose {error}");
        self.health.channels.get(address).map_err(|error| Error::new(ErrorKind::Internal, invalid(error)))
    }

    /// As [`Self::channel`], but through a relay while only that reaches the node.
    pub(crate) fn channel_to(&self, view: &CatalogView, node: NodeId, address: &str) -> Result<Channel, Error> {
        match self.health.relay_of(node).and_then(|relay| view.node_address(relay)) {
            Some(relay) => Ok(self.channel(relay)?.relaying_to(node.0)),
            None => self.channel(address),
        }
    }

    /// Calls the replicas of a shard, each at most once, until one answers.
    ///
    /// The caller has paid for the first attempt. The others are withdrawn from the retry budget here, and the call
    /// ends when the budget is spent. An attempt that follows a redirect or a refused connection is free.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn call<T, F, Fut>(
        &self,
        shard: ShardId,
        policy: ReplicaPolicy,
        deadline: Deadline,
        call: F,
    ) -> Result<ShardResponse<T>, ShardCallError>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<T, ReplicaCallError>>,
    {
        let view = Arc::clone(&self.catalog.borrow());
        let is_cut_off = view.shard(shard).is_some_and(|it| self.health.is_cut_off_from(it));
        if policy == ReplicaPolicy::Leader && is_cut_off {
            return Err(ShardCallError::nothing_sent(ReplicaCallError::CutOff));
        }
        let mut replicas = ReplicaSelector::new(&self.leaders, &self.health, &view, shard, policy);
        let (mut last_error, mut may_have_run, mut is_paid) = (None, false, true);
        while let Some((node, address)) = replicas.next(&view) {
            // Those that can answer were called first.
            if is_cut_off && self.health.is_silent(node) {
                last_error = Some(ReplicaCallError::CutOff);
                break;
            }
            let channel = match self.channel_to(&view, node, address) {
                Ok(channel) => channel,
                Err(error) => {
                    last_error = Some(ReplicaCallError::Refused(error));
                    continue;
                }
            };
            let Some(time) = deadline.remaining(&self.runtime, self.settings.attempt_timeout) else {
                let message = format!("the timeout has passed before the shard was called: shard={shard}");
                last_error.get_or_insert(ReplicaCallError::Refused(Error::new(ErrorKind::Unavailable, message)));
                break;
            };
            if !is_paid && !self.retry_budget.withdraw(self.runtime.instant()) {
                break;
            }
            let span = trace::span(CALL_SPAN).calling(node.0, Some(shard.0));
            let mut first = pin!(span.context().scope(with_timeout(time, call(channel))));
            let result = if policy == ReplicaPolicy::Any {
                let second = || self.second_call(&mut replicas, &view, deadline, &call);
                self.hedge(node, first.as_mut(), second).await
            } else {
                first.await
            };
            let error = match result {
                Ok(response) => {
                    self.note_response(shard, policy, node);
                    return Ok(ShardResponse { response, may_have_run_before: may_have_run });
                }
                Err(error) => error,
            };
            span.fail(error.reason());
            tracing::debug!(%shard, %node, ?error, "attempt failed");
            may_have_run |= error.may_have_run();
            self.note_failure([shard], policy, node, &error, time);
            is_paid = matches!(error, ReplicaCallError::Unreachable(_));
            if let ReplicaCallError::NotLeader(Some(leader)) = error
                && replicas.prefer(&view, leader)
            {
                self.leaders.set_hint(shard, leader);
                is_paid = true;
            }
            if last_error.insert(error).is_final() {
                break;
            }
        }
        let unreachable = || {
            let message = format!("no replica of the shard can be reached: shard={shard}");
            ReplicaCallError::Refused(Error::new(ErrorKind::Unavailable, message))
        };
        Err(ShardCallError { error: last_error.unwrap_or_else(unreachable), may_have_run })
    }

    /// For each shard, the node to which one read of many shards should go: the known leader, or for [`ReplicaPolicy::Any`] a
    /// replica on one of as few nodes as possible, which take turns. `None` where the shard needs a [`Self::call`] of its own, to
    /// find its leader or to be hedged.
    pub fn choose_nodes(
        &self,
        view: &CatalogView,
        policy: ReplicaPolicy,
        shards: impl Iterator<Item = ShardId>,
    ) -> Vec<Option<NodeId>> {
        if policy == ReplicaPolicy::Leader {
            let mut nodes = self.leaders.confirmed(shards);
            // Its shards may be cut off, which a call of their own says at once.
            nodes.iter_mut().for_each(|node| _ = node.take_if(|node| self.health.is_silent(*node)));
            return nodes;
        }
        let turn = self.turns.fetch_add(1, Ordering::Relaxed);
        let order = BuildHasherDefault::<DefaultHasher>::default();
        let rank = |node: &NodeId| (self.health.is_unhealthy(*node), order.hash_one((node.0, turn)));
        let choose = |shard| view.shard(shard)?.replicas.iter().map(|replica| replica.node).min_by_key(rank);
        shards.map(|shard| self.settings.hedging.is_none().then(|| choose(shard)).flatten()).collect()
    }

    /// Makes one read of several shards at a node from [`Self::choose_nodes`]. Returns `None` if it has failed, and each shard should
    /// get a [`Self::call`] of its own. That retry has been paid for.
    ///
    /// # Errors
    /// If no retry can succeed, or the retry budget is spent.
    pub async fn call_node<T, Fut>(
        &self,
        node: NodeId,
        shards: impl IntoIterator<Item = ShardId>,
        policy: ReplicaPolicy,
        deadline: Deadline,
        call: impl FnOnce(Channel) -> Fut,
    ) -> Result<Option<T>, ShardCallError>
    where
        Fut: Future<Output = Result<T, ReplicaCallError>>,
    {
        let channel = {
            let view = self.catalog.borrow();
            view.node_address(node).and_then(|address| self.channel_to(&view, node, address).ok())
        };
        let time = deadline.remaining(&self.runtime, self.settings.attempt_timeout);
        let Some((channel, time)) = channel.zip(time) else { return Ok(None) };
        let span = trace::span(CALL_SPAN).calling(node.0, None);
        let error = match span.context().scope(with_timeout(time, call(channel))).await {
            Ok(response) => {
                self.retry_budget.deposit();
                return Ok(Some(response));
            }
            Err(error) => error,
        };
        span.fail(error.reason());
        tracing::debug!(%node, ?error, "attempt failed");
        self.note_failure(shards, policy, node, &error, time);
        let is_free = matches!(error, ReplicaCallError::Unreachable(_) | ReplicaCallError::TooLarge);
        if is_free || !error.is_final() && self.retry_budget.withdraw(self.runtime.instant()) {
            return Ok(None);
        }
        Err(ShardCallError { may_have_run: error.may_have_run(), error })
    }

    /// Records that the response to [`Self::call_node`] lacks a shard whose leader was expected there. Until a leader has responded,
    /// the shard gets calls of its own, and so delays no other shard. `error` is the node's reason, if it gave one.
    pub fn note_missing_shard(&self, shard: ShardId, node: NodeId, error: Option<&ReplicaCallError>) {
        error.iter().for_each(|error| self.metrics.failed_attempts.with_label_values(&[error.reason()]).inc());
        match error {
            Some(ReplicaCallError::NotLeader(Some(leader))) => self.leaders.set_hint(shard, *leader),
            Some(_) => self.leaders.invalidate(shard, node),
            None => self.leaders.set_hint(shard, node),
        }
    }

    /// Awaits a call to the replica on `node`, and calls a second one if that takes long and hedging is on.
    async fn hedge<T, S: Future<Output = Result<T, ReplicaCallError>>>(
        &self,
        node: NodeId,
        first: impl Future<Output = Result<T, ReplicaCallError>>,
        second: impl FnOnce() -> Option<S>,
    ) -> Result<T, ReplicaCallError> {
        let Some(hedging) = &self.settings.hedging else { return first.await };
        let began = self.runtime.instant();
        let hedge_after = self.hedge_after.lock().get();
        let (result, second_won) = hedged(&self.metrics, hedge_after, first, second).await;
        // If the first call was cancelled, this is less than it would have taken, but still more than almost all take.
        let elapsed = began.elapsed();
        self.hedge_after.lock().observe(elapsed);
        if second_won && elapsed >= hedging.after_max {
            // It may hang. Otherwise every call to it would take this long again.
            self.health.mark_unhealthy(node);
        }
        result
    }

    /// Calls the next replica, if one is left and the retry budget allows it. Otherwise that replica can still be
    /// called after the first one has failed.
    fn second_call<T, F, Fut>(
        &self,
        replicas: &mut ReplicaSelector,
        view: &CatalogView,
        deadline: Deadline,
        call: &F,
    ) -> Option<Pin<Box<impl Future<Output = Result<T, ReplicaCallError>> + use<T, F, Fut>>>>
    where
        F: Fn(Channel) -> Fut,
        Fut: Future<Output = Result<T, ReplicaCallError>>,
    {
        let time = deadline.remaining(&self.runtime, self.settings.attempt_timeout)?;
        let can_call = !replicas.is_empty() && self.retry_budget.withdraw(self.runtime.instant());
        let (node, address) = can_call.then(|| replicas.next(view)).flatten()?;
        // Boxed, because it is rarely needed, and would make the future of each call larger.
        Some(Box::pin(with_timeout(time, call(self.channel_to(view, node, address).ok()?))))
    }

    fn note_response(&self, shard: ShardId, policy: ReplicaPolicy, node: NodeId) {
        self.retry_budget.deposit();
        if policy == ReplicaPolicy::Leader {
            self.leaders.set(shard, node, self.runtime.instant());
        }
    }

    /// Records the failure of a call that was given `time`.
    fn note_failure(
        &self,
        shards: impl IntoIterator<Item = ShardId>,
        policy: ReplicaPolicy,
        node: NodeId,
        error: &ReplicaCallError,
        time: Duration,
    ) {
        self.metrics.failed_attempts.with_label_values(&[error.reason()]).inc();
        // A timeout much shorter than usual, because the caller's deadline is near, says nothing about the node.
        if matches!(error, ReplicaCallError::TimedOut) && time < self.settings.attempt_timeout / 2 {
            return self.health.suspect(node);
        }
        if error.is_node_unhealthy() {
            self.health.mark_unhealthy(node);
        }
        if policy == ReplicaPolicy::Leader && !error.is_final() {
            shards.into_iter().for_each(|shard| self.leaders.invalidate(shard, node));
        }
    }
}

async fn with_timeout<T>(
    time: Duration,
    call: impl Future<Output = Result<T, ReplicaCallError>>,
) -> Result<T, ReplicaCallError> {
    tokio::time::timeout(time, call).await.unwrap_or(Err(ReplicaCallError::TimedOut))
}
