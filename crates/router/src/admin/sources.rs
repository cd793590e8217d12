//! Lists, describes, controls and deletes sources. A plan of definitions creates them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use granary_auth::{Action, AuditEntry, Caller, Resource};
use granary_catalog::{CatalogView, NodeEntry, fetch_reports, source_status};
use granary_proto::SourceStart;
use granary_proto::internal::admin_client::AdminClient;
use granary_proto::internal::change_source::Change;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::{
    AddPurge, ChangeSource, DeleteSource, DescribeClusterRequest, NodeDescription, ProcessReport, ReadShardsRequest,
};
use granary_proto::v1::{
    ReplaySourceRequest, ResetSourceRequest, Source, SourceDefinition, SourceReplay, SourceRun, SourceStatus,
};
use granary_shard_client::ReplicaCallError;
use granary_transport::{Channel, methods};
use granary_types::{Error, ErrorKind, NodeId};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::Router;
use crate::admin::feature_services::done;
use crate::catalog::find_group;

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

impl Router {
    /// The sources whose groups the caller may describe, sorted by name.
    ///
    /// # Errors
    /// `Forbidden`; `Overloaded`; `Unavailable` if no node responds.
    pub async fn list_sources(&self) -> Result<Vec<SourceStatus>, Error> {
        self.caller.authorize(Action::ListFeatureGroups, Resource::Cluster)?;
        let (processes, mut visible) = (self.reports_and_catalog().await?, Vec::new());
        let catalog = self.context.view();
        for source in catalog.sources() {
            let group = find_group(&catalog, &source.definition().feature_group)?;
            if self.caller.may(Action::DescribeFeatureGroup, Resource::Group(&group))? {
                visible.push(source_status(source, &processes));
            }
        }
        Ok(visible)
    }

    /// A source with its state and its lag.
    ///
    /// # Errors
    /// As [`Self::list_sources`]; `NotFound`.
    pub async fn describe_source(&self, name: &str) -> Result<SourceStatus, Error> {
        let processes = self.reports_and_catalog().await?;
        let source = Arc::clone(self.context.view().source(name)?);
        self.authorized_group(Action::DescribeFeatureGroup, &source.definition().feature_group).await?;
        Ok(source_status(&source, &processes))
    }

    /// Pauses a source, or resumes a paused or stopped source.
    ///
    /// # Errors
    /// `NotFound`; `Forbidden`; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn set_source_paused(&self, name: &str, is_paused: bool) -> Result<Source, Error> {
        let (source, audit) = self.begin_source_change(name, json!({ "paused": is_paused })).await?;
        self.control_source(&source, audit, Change::SetPaused(is_paused), |_| false).await
    }

    /// Gives a source a new run.
    ///
    /// # Errors
    /// As [`Self::set_source_paused`]; `Invalid` for the start; `Conflict` if another reset came at the same time.
    pub async fn reset_source(&self, ResetSourceRequest { name, start }: ResetSourceRequest) -> Result<Source, Error> {
        SourceStart::parse(&start)?;
        let (source, audit) = self.begin_source_change(&name, json!({ "reset": start })).await?;
        let (number, requested_at_ms) = (source.run().number + 1, self.context.runtime.now_millis());
        let run = SourceRun { number, start, requested_at_ms, ..SourceRun::default() };
        self.control_source(&source, audit, Change::Reset(run), |it| it.run().requested_at_ms == requested_at_ms).await
    }

    /// Asks a consumer to try the rejected messages again.
    ///
    /// # Errors
    /// As [`Self::set_source_paused`]; `Conflict` if another request came at the same time.
    pub async fn replay_source(
        &self,
        ReplaySourceRequest { name, overwrites }: ReplaySourceRequest,
    ) -> Result<Source, Error> {
        let (source, audit) =
            self.begin_source_change(&name, json!({ "replay": true, "overwrites": overwrites })).await?;
        let number = source.replay.unwrap_or_default().number + 1;
        let replay = SourceReplay { number, overwrites, ..SourceReplay::default() };
        self.control_source(&source, audit, Change::SetReplay(replay), |it| {
            it.replay.is_some_and(|it| it.number == number)
        })
        .await
    }

    /// Deletes a source and the group of its rejected messages.
    ///
    /// # Errors
    /// As [`Self::set_source_paused`]; `InUse` while a view or a service reads the rejected messages.
    pub async fn delete_source(&self, name: &str) -> Result<(), Error> {
        let (_, audit) = self.begin_source_change(name, json!({ "delete": true })).await?;
        let command =
            Command::DeleteSource(DeleteSource { name: name.to_owned(), now_ms: self.context.runtime.now_millis() });
        self.execute_change("delete_source", audit, command, done, |view| view.source(name).is_err().then_some(()))
            .await
    }

    /// Records in the catalog what a consumer has found or done. It checks no permission.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` if the source has changed; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn record_source_change(&self, source: u32, change: Change) -> Result<(), Error> {
        let command = Command::ChangeSource(ChangeSource { source, change: Some(change) });
        Box::pin(self.propose_change(command, done, |_| None)).await
    }

    /// Records in the catalog that a purge has stored the list of its records. It checks no permission.
    ///
    /// # Errors
    /// `NotFound`; `Conflict` if another purge came first; `Unavailable` or `Unknown` if the meta group did not respond.
    pub async fn record_purge(&self, purge: AddPurge) -> Result<(), Error> {
        Box::pin(self.propose_change(Command::AddPurge(purge), done, |_| None)).await
    }

    /// The catalog with every change that was acknowledged before this call.
    ///
    /// # Errors
    /// `Unavailable`.
    pub async fn current_catalog(&self) -> Result<Arc<CatalogView>, Error> {
        self.sync_catalog(None).await.map(|()| self.context.view())
    }

    /// Checks that this process reaches the meta group, and each shard's leader that the meta group reaches.
    ///
    /// # Errors
    /// `Unavailable`, with what cannot be reached.
    pub async fn check_connectivity(&self) -> Result<(), Error> {
        let (catalog, replicas) = (self.current_catalog().await?, &self.context.replicas);
        let probe = |node: &NodeEntry| {
            let (id, channel) = (node.id, replicas.channel(&node.address));
            async move { Some((id, responsive(channel.ok()?).await?)) }
        };
        let probes: Vec<_> = catalog.nodes().iter().map(probe).collect();
        let reached: BTreeMap<_, _> = join_all(probes).await.into_iter().flatten().collect();
        let Some(any) = reached.values().next().filter(|_| reached.len() < catalog.nodes().len()) else {
            return Ok(());
        };
        let mut admin = AdminClient::new(any.clone());
        // Without a description, the other nodes may be down for all processes.
        let Ok(Ok(cluster)) = timeout(PROBE_TIMEOUT, admin.describe_cluster(DescribeClusterRequest {})).await else {
            return Ok(());
        };
        let cluster = cluster.into_inner();
        let leads = |node| cluster.shards.iter().any(|it| it.shard != 0 && it.leader_node == node);
        match cluster.nodes.iter().find(|it| it.state == "up" && !reached.contains_key(&NodeId(it.id)) && leads(it.id))
        {
            Some(NodeDescription { id, address, .. }) => Err(Error::new(
                ErrorKind::Unavailable,
                format!("a node that is up and leads shards cannot be reached from here: node={id} address={address}"),
            )),
            None => Ok(()),
        }
    }

    /// Returns the reports of the processes, and then brings the catalog up to date.
    async fn reports_and_catalog(&self) -> Result<Vec<ProcessReport>, Error> {
        let _permit = self.context.admit(1)?;
        let reports = self.process_reports().await?;
        self.sync_catalog(None).await.map(|()| reports)
    }

    pub(super) async fn process_reports(&self) -> Result<Vec<ProcessReport>, Error> {
        let view = self.context.view();
        let nodes: Vec<_> =
            view.nodes().iter().filter_map(|node| self.context.replicas.channel(&node.address).ok()).collect();
        fetch_reports(nodes).await
    }

    async fn begin_source_change(&self, name: &str, mut details: Value) -> Result<(Arc<Source>, AuditEntry), Error> {
        let catalog = self.current_catalog().await?;
        let (source, group) =
            (catalog.source(name)?, |it: &Source| find_group(&catalog, &it.definition().feature_group));
        authorize_writes(&self.caller, source.definition(), Resource::Group(&group(source)?))?;
        details["source"] = name.into();
        let audit = self.caller.authorize_change(
            Action::UseConnection,
            Resource::Connection(&source.definition().connection),
            details,
        )?;
        Ok((Arc::clone(source), audit))
    }

    /// `is_applied` recognises the change of an earlier attempt.
    async fn control_source(
        &self,
        source: &Source,
        audit: AuditEntry,
        change: Change,
        is_applied: impl Fn(&Source) -> bool,
    ) -> Result<Source, Error> {
        let command = Command::ChangeSource(ChangeSource { source: source.id, change: Some(change) });
        let find_applied = |view: &CatalogView| view.source(&source.name).is_ok_and(|it| is_applied(it)).then_some(());
        self.execute_change("change_source", audit, command, done, find_applied).await?;
        Ok(Source::clone(self.context.view().source(&source.name)?))
    }
}

/// Checks that the caller may write what a source writes to its `group`: whole records, and perhaps deletes.
pub(super) fn authorize_writes(
    caller: &Caller,
    definition: &SourceDefinition,
    group: Resource<'_>,
) -> Result<(), Error> {
    caller.authorize(Action::PutRecord, group)?;
    if definition.is_debezium() {
        caller.authorize(Action::DeleteRecord, group)?;
    }
    let Resource::Group(group) = group else { return Ok(()) };
    let protected = caller.protected_features(group)?;
    protected.check_unprotected(protected.ordinals(), "a source writes every feature")
}

/// The channel, if its node responds to a read without keys, even with an error.
async fn responsive(channel: Channel) -> Option<Channel> {
    let probed =
        timeout(PROBE_TIMEOUT, channel.call_method(&methods::READ_SHARDS, &ReadShardsRequest::default())).await.ok()?;
    matches!(probed.map_err(ReplicaCallError::from), Ok(_) | Err(ReplicaCallError::Refused(_))).then_some(channel)
}
