//! Finds out what is wrong with a cluster, what to do about it, and whether a node may be stopped.

mod encryption;
mod reach;
mod requests;
mod routers;
mod sources;

use std::collections::{BTreeMap, BTreeSet};

use granary_catalog::CATALOG_BYTES_MAX;
use granary_proto::internal::{ProcessReport, ReplicaStatus, RestorePhase};
use granary_types::{Error, ErrorKind, NodeId, ShardId, damage, outage};
use prost::Message;

use super::{ClusterState, NodeReport, NodeStatus};

/// A replica that is further behind than this would hold up the writes that need it.
const ENTRIES_BEHIND_MAX: u64 = 1_000;
/// How much longer than the flush interval an event may wait for its commit.
const LAG_MS_MAX: u64 = 20_000;
const META: u32 = 0;
const LOST_CLUSTER: &str = "if the nodes have lost their disks, create nothing, run `granary restore`, and restart the other \
                            processes: see docs/operations/lost-cluster.md";
const LOST_META_GROUP: &str = "start the missing nodes with their data directories; if these are gone, stop the survivors, run \
                               `granary backup salvage`, and `granary restore` into empty nodes: see docs/operations/lost-cluster.md";
const LOST_SHARDS: &str = "start the missing nodes with their data directories; if these are gone, run \
                           `granary restore --lost-shards`: see docs/operations/lost-cluster.md";
const STORE_UNAVAILABLE: &str = "repair the object store or the network; until then queries fail, the backup and the tables \
                                 fall behind, and the change logs grow";
const STORE_REFUSES: &str =
    "check the credentials of the compactors and query services, and the bucket with its policy";
const KMS_KEY_REFUSED: &str = "repair the key or its policy: see docs/operations/security.md#if-s3-refuses-a-kms-key";
const BACKUP_IS_OLD: &str = "it may lack the writes of the last";
/// The backup is usually 5 s old.
const BACKUP_AGE_MS_MAX: u64 = 30_000;
/// The roles besides the nodes, each with its name in a sentence and the effect of its absence.
const ROLES: [(&str, &str, &str); 4] = [
    ("router", "router", "gets and puts fail"),
    ("query", "query service", "queries, jobs and scheduled views do not run"),
    ("compactor", "compactor", "the offline store falls behind"),
    ("controller", "controller", "nodes are not restarted, added or removed"),
];

/// Something that needs an operator, or time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// What is wrong.
    pub what: String,
    /// What to do about it.
    pub action: String,
}

impl Problem {
    fn new(what: String, action: &str) -> Self {
        Self { what, action: action.to_owned() }
    }
}

/// A Raft group with the nodes that have its replicas.
struct Group {
    shard: u32,
    members: Vec<u64>,
}

impl Group {
    fn name(&self) -> String {
        if self.shard == META { "the meta group".to_owned() } else { format!("shard {}", self.shard) }
    }

    fn majority(&self) -> usize {
        self.members.len() / 2 + 1
    }
}

impl ClusterState {
    /// All problems, the worst first.
    pub fn problems(&self) -> Vec<Problem> {
        let groups = self.groups();
        let mut problems = self.restore_problem().map_or_else(|| self.identity_problems(), |problem| vec![problem]);
        let out_of_reach = self.reach_problem(&groups);
        let sees_majority = out_of_reach.is_none();
        problems.extend(out_of_reach);
        problems.extend(groups.iter().filter_map(|group| self.group_problem(group)));
        problems.extend(self.nodes.iter().filter(|node| !self.is_drained(node.id)).filter_map(node_problem));
        problems.extend(self.nodes.iter().filter_map(|node| self.partition_problem(&groups, node.id)));
        problems.extend(self.memory_problems());
        problems.extend(self.refusal_problems());
        problems.extend(self.request_problems());
        if self.membership().paused {
            let what = "automatic moves are paused, so lost replicas are not replaced".to_owned();
            problems.push(Problem::new(what, "run `granary cluster resume` after the maintenance"));
        }
        for group in &groups {
            problems.extend(group.members.iter().filter_map(|node| self.replica_problem(group, *node)));
        }
        problems.extend(self.process_problems());
        // Otherwise these processes may run, and report to the other nodes.
        if sees_majority {
            problems.extend(self.missing_role_problems());
            problems.extend(self.silent_router_problem());
        }
        problems.extend(self.replica_count_problem(&groups));
        problems.extend(self.offline_problems());
        problems.extend(self.source_problems());
        problems.extend(self.machine_problems());
        problems.extend(self.router_machine_problem());
        problems.extend(self.encryption_problem());
        problems.extend(self.catalog_problem());
        problems
    }

    fn replica_count_problem(&self, groups: &[Group]) -> Option<Problem> {
        let wanted = self.nodes.iter().map(|node| node.configured_replicas as usize).max()?;
        let short = groups.iter().filter(|group| group.members.len() < wanted).count();
        if short == 0 {
            return None;
        }
        let all = groups.len();
        let what = format!("{short} of {all} Raft groups have fewer than the {wanted} replicas of cluster.replicas");
        let usable = self.nodes.iter().filter(|node| !self.membership().draining_nodes.contains(&node.id)).count();
        let action = match usable < wanted {
            true => "add nodes, which get the missing replicas; or set cluster.replicas lower for all nodes",
            false => "wait while the replicas are added: `granary cluster moves` shows the progress",
        };
        Some(Problem::new(what, action))
    }

    /// The node that leads a shard and is in contact with its majority.
    pub fn leader_of(&self, shard: u32) -> Option<u64> {
        let group = self.groups().into_iter().find(|group| group.shard == shard)?;
        let leaders = group
            .members
            .iter()
            .filter_map(|node| Some((self.replica(&group, *node).filter(|it| leads(it))?.term, *node)));
        leaders.max().map(|(_, node)| node).filter(|_| self.may_have_majority(&group))
    }

    fn catalog_problem(&self) -> Option<Problem> {
        let bytes: usize = self.catalog.feature_groups.iter().map(Message::encoded_len).sum();
        (bytes > CATALOG_BYTES_MAX / 10 * 9).then(|| {
            let what = format!(
                "the catalog is almost full, so new groups are soon refused: used={bytes} limit={CATALOG_BYTES_MAX}"
            );
            Problem::new(
                what,
                "delete groups that nobody uses, and drop the deleted groups with `granary offline drop`",
            )
        })
    }

    /// A node that responds, but does not hear from the leaders that some of its groups have.
    fn partition_problem(&self, groups: &[Group], node: u64) -> Option<Problem> {
        let unheard_leader = |group: &Group| {
            self.replica(group, node).filter(|it| it.leader_node == 0 && group.members.contains(&node))?;
            group.members.iter().copied().find(|other| self.replica(group, *other).is_some_and(leads))
        };
        let leaders: Vec<u64> = groups.iter().filter_map(unheard_leader).collect();
        (!leaders.is_empty()).then(|| {
            let names: Vec<_> = BTreeSet::from_iter(&leaders).iter().map(|it| format!("node {it}")).collect();
            let what = format!("node {node} runs, but has no contact with the leaders on {}: replicas={}", names.join(" and "), leaders.len());
            let action = "wait if the node has just started; otherwise look for refused keys or certificates in its log, \
                          and check the network between the nodes";
            Problem::new(what, action)
        })
    }

    /// The roles that the cluster had or needs, and of which no process reports.
    fn missing_role_problems(&self) -> Vec<Problem> {
        // An old report on the backup shows too that the cluster had a compactor.
        let is_backup_overdue = self.backup().is_some_and(|report| report.age_ms > BACKUP_AGE_MS_MAX);
        let has_pending_events =
            self.nodes.iter().flat_map(NodeStatus::replicas).any(|it| it.change_log_last > it.change_log_trimmed);
        let mut problems = Vec::new();
        for (role, name, effect) in ROLES {
            let is_needed = role == "compactor" && (is_backup_overdue || has_pending_events);
            let has_run = is_needed || self.silent_processes.iter().any(|it| it.role == role);
            let runs = self.processes.iter().any(|it| it.role == role || it.role == "dev");
            if has_run && !runs && !self.is_fenced() {
                let what = format!("no {name} reports to the nodes, so {effect}");
                let mut action = format!("start the {name}, or check its log and its network");
                if !is_needed {
                    action += &format!("; if it was removed on purpose, run `granary cluster forget-role {role}`");
                }
                problems.push(Problem::new(what, &action));
            }
        }
        problems
    }

    /// The history is further behind than the compactors' settings explain.
    fn lag_problem(&self) -> Option<Problem> {
        let flush_interval_ms = self.processes.iter().filter_map(|process| process.flush_interval_ms).max()?;
        let lag_ms = self.history_lag_ms();
        (lag_ms > flush_interval_ms.saturating_add(LAG_MS_MAX)).then(|| {
            let action = "check the compactor's log and processors, and the latency of the object store";
            Problem::new(format!("the history lags behind the online store: seconds={}", lag_ms / 1_000), action)
        })
    }

    /// The problems of the object store, the backup and the tables. An outage is one problem, whatever fails because of it.
    fn offline_problems(&self) -> Vec<Problem> {
        let unusable = self.processes.iter().find(|process| !process.object_store_failure.is_empty()).map(|it| {
            let what = format!("{} {} cannot use the warehouse: {}", it.role, it.name, it.object_store_failure);
            Problem::new(what, "check the object store, and the credentials for it")
        });
        let refusal = unusable.as_ref().and_then(|problem| outage::refusal(&problem.what));
        let mut problems: Vec<_> = unusable.into_iter().chain(self.backup_problems()).collect();
        problems.extend(self.failing_tables().into_iter().map(table_problem));
        // Each of the others explains a lag.
        if problems.is_empty() {
            problems.extend(self.lag_problem());
        }
        if let Some(what) = problems.iter().find_map(|problem| outage::find(&problem.what)).map(str::to_owned) {
            problems.retain(|problem| outage::find(&problem.what).is_none() && !problem.what.contains(BACKUP_IS_OLD));
            problems.insert(0, Problem::new(what, STORE_UNAVAILABLE));
        }
        if let Some(what) = refusal {
            problems.retain(|problem| {
                !problem.what.contains(outage::CLIENT_ERROR) && !problem.what.contains(BACKUP_IS_OLD)
            });
            problems.insert(0, Problem::new(what, STORE_REFUSES));
        }
        problems
    }

    /// The machines with several nodes, and what their failure would do.
    fn machine_problems(&self) -> Vec<Problem> {
        let (groups, mut machines) = (self.groups(), BTreeMap::<&str, Vec<u64>>::new());
        for node in self.nodes.iter().filter(|node| !node.machine.is_empty()) {
            machines.entry(&node.machine).or_default().push(node.id);
        }
        let problems = machines.into_iter().filter(|(_, nodes)| nodes.len() > 1).map(|(machine, nodes)| {
            let would_stop =
                |group: &Group| group.members.iter().filter(|node| !nodes.contains(node)).count() < group.majority();
            let effect = if groups.iter().any(would_stop) {
                ", whose failure would leave shards without a majority"
            } else {
                ""
            };
            let names = nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(" and ");
            Problem::new(
                format!("nodes {names} share the machine {machine}{effect}"),
                "move a node to another machine: see docs/operations/runbooks/GranaryNodesShareMachine.md",
            )
        });
        problems.collect()
    }

    /// The problems that processes have reported, each with the processes that have it.
    fn process_problems(&self) -> Vec<Problem> {
        let mut processes = BTreeMap::<_, BTreeSet<_>>::new();
        for report in &self.processes {
            let is_successor = |it: &ProcessReport| {
                (&it.role, &it.name) == (&report.role, &report.name) && it.uptime_ms + it.age_ms < report.age_ms
            };
            for problem in report.problems.iter().filter(|_| !self.processes.iter().any(is_successor)) {
                processes
                    .entry((&problem.what, &problem.action))
                    .or_default()
                    .insert(format!("{} {}", report.role, report.name));
            }
        }
        let named = processes.into_iter().map(|((what, action), names)| {
            Problem::new(format!("{}: {what}", Vec::from_iter(names).join(", ")), action)
        });
        named.collect()
    }

    /// The signs that there was another cluster before this one, or next to it (ID-1).
    fn identity_problems(&self) -> Vec<Problem> {
        let reports = self.nodes.iter().flat_map(|node| &node.warehouses).filter(|report| !report.is_restoring);
        let refused: BTreeSet<_> = reports.map(|report| &report.problem).filter(|it| !it.is_empty()).collect();
        let callers: BTreeSet<_> = self.nodes.iter().flat_map(|node| &node.calling_clusters).collect();
        let callers =
            callers.iter().map(|other| format!("processes of another cluster call the nodes: other_cluster={other}"));
        let was_restored = self.catalog.recovery.as_ref().is_some_and(|recovery| !recovery.ancestors.is_empty());
        let action = if was_restored {
            "restart the routers, compactors, query services and Rust clients from before the restore"
        } else {
            LOST_CLUSTER
        };
        let refused = refused.into_iter().map(|problem| Problem::new(problem.clone(), LOST_CLUSTER));
        refused.chain(callers.map(|what| Problem::new(what, action))).collect()
    }

    /// Why the cluster or some of its shards refuse writes on purpose.
    fn restore_problem(&self) -> Option<Problem> {
        let recovery = self.catalog.recovery.clone().unwrap_or_default();
        let is_frozen =
            self.nodes.iter().flat_map(NodeStatus::replicas).any(|it| it.is_read_only && it.role == "leader");
        let (what, action) = match recovery.phase() {
            RestorePhase::Awaited => ("the cluster is empty, and waits for its restore", "run `granary restore`"),
            RestorePhase::Done if self.is_fenced() => (
                "a restore has replaced this cluster: it refuses writes, and also reads once the new cluster accepts writes",
                "send the clients to the new cluster; `granary backup salvage` lists the writes that it lacks",
            ),
            RestorePhase::Done if is_frozen => (
                "the cluster is frozen, and refuses writes",
                "run `granary restore` into the new nodes, or `granary cluster unfreeze`",
            ),
            RestorePhase::Done => return None,
            _ if recovery.is_partial => {
                ("the restore of lost shards has not ended", "wait for it, or repeat `granary restore --lost-shards`")
            }
            _ => ("the restore of the cluster has not ended", "wait for it, or repeat `granary restore`"),
        };
        Some(Problem::new(what.to_owned(), action))
    }

    fn backup_problems(&self) -> Vec<Problem> {
        let Some(report) = self.backup().filter(|_| !self.is_fenced()) else { return Vec::new() };
        let is_enabled =
            self.catalog.recovery.iter().flat_map(|recovery| &recovery.backup).any(|backup| backup.is_enabled);
        let is_old = report.age_ms > BACKUP_AGE_MS_MAX;
        let age = is_old.then(|| format!("{BACKUP_IS_OLD} {} s", report.age_ms / 1_000));
        let problems = report.problems.iter().cloned().chain(age).filter(|_| is_enabled || !is_old);
        let action = "check the compactor and the bucket, because the offline store waits for the backup: see docs/operations/backup.md";
        problems.map(|problem| Problem::new(format!("backup: {problem}"), action)).collect()
    }

    /// The shards without a majority, and those of their nodes that do not respond.
    ///
    /// # Errors
    /// `Invalid` if the meta group has no majority either, `Unavailable` while a survivor is in contact with a leader.
    pub fn lost_shards(&self) -> Result<(Vec<ShardId>, Vec<NodeId>), Error> {
        if self.has_lost_meta_group() {
            return Err(Error::invalid(format!("the meta group has no majority: {LOST_META_GROUP}")));
        }
        let filling = self.catalog.recovery.clone().filter(|recovery| recovery.phase() == RestorePhase::Filling);
        let restoring = filling.unwrap_or_default().restoring_shards;
        let lost: Vec<_> = self.groups().into_iter().filter(|group| !self.has_majority(group)).collect();
        let is_led = |group: &&Group| {
            group.members.iter().filter_map(|node| self.replica(group, *node)).any(|it| it.leader_node != 0)
        };
        if let Some(group) = lost.iter().find(is_led) {
            let message =
                format!("{} still has a leader, so only this command may be cut off from its nodes", group.name());
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        let is_gone = |node: &&NodeStatus| {
            !matches!(node.report, NodeReport::Replicas(_)) && lost.iter().any(|group| group.members.contains(&node.id))
        };
        let shards: BTreeSet<_> =
            lost.iter().map(|group| group.shard).filter(|shard| !restoring.contains(shard)).collect();
        Ok((
            shards.into_iter().map(ShardId).collect(),
            self.nodes.iter().filter(is_gone).map(|node| NodeId(node.id)).collect(),
        ))
    }

    fn has_lost_meta_group(&self) -> bool {
        self.groups().iter().any(|group| group.shard == META && !self.has_majority(group))
    }

    fn has_majority(&self, group: &Group) -> bool {
        group.members.iter().filter_map(|node| self.replica(group, *node)).count() >= group.majority()
    }

    /// Why `node` must not be stopped now. Empty if every group keeps a majority without it.
    pub fn reasons_not_to_stop(&self, node: u64) -> Vec<String> {
        let mut reasons = Vec::new();
        for group in self.groups().iter().filter(|group| group.members.contains(&node)) {
            let others = group.members.iter().filter(|member| **member != node && self.is_current(group, **member));
            let (left, all, needed) = (others.count(), group.members.len(), group.majority());
            if left < needed {
                let name = group.name();
                reasons.push(format!("{name} would have {left} of {all} replicas up to date, and needs {needed}"));
            }
        }
        reasons
    }

    /// Whether the catalog lists a replica on `node`.
    pub fn has_replicas(&self, node: u64) -> bool {
        self.groups().iter().any(|group| group.members.contains(&node))
    }

    /// Whether a drain has taken all replicas from `node`, so that nothing is missing without it.
    pub fn is_drained(&self, node: u64) -> bool {
        self.membership().draining_nodes.contains(&node) && !self.has_replicas(node)
    }

    /// The voters of each group. One that is switching its voters needs a majority of the old and of the new ones, and
    /// is listed with each of them.
    fn groups(&self) -> Vec<Group> {
        let membership = self.membership();
        let shards = self.catalog.shards.iter().map(|shard| (shard.id, &shard.replicas));
        let mut groups = vec![Group { shard: META, members: self.meta_members.clone() }];
        for (shard, replicas) in [(META, &membership.meta_replicas)].into_iter().chain(shards) {
            let without = |left_out: Option<u64>| {
                let members = replicas.iter().filter(|it| Some(it.replica) != left_out).map(|it| it.node).collect();
                Group { shard, members }
            };
            match membership.moves.iter().find(|moving| moving.shard == shard && moving.promoted) {
                Some(moving) => groups.extend([without(Some(moving.id)), without(moving.from.map(|it| it.replica))]),
                None => groups.push(without(None)),
            }
        }
        groups.retain(|group| !group.members.is_empty());
        groups
    }

    /// The running replica of `group` on `node`.
    fn replica(&self, group: &Group, node: u64) -> Option<&ReplicaStatus> {
        let status = self.nodes.iter().find(|status| status.id == node)?;
        status.replicas().iter().find(|replica| replica.shard == group.shard && replica.role != "stopped")
    }

    fn entries_behind(&self, group: &Group, replica: &ReplicaStatus) -> u64 {
        let applied = |node: &u64| self.replica(group, *node).map(|replica| replica.applied_index);
        group.members.iter().filter_map(applied).max().unwrap_or(0).saturating_sub(replica.applied_index)
    }

    fn is_current(&self, group: &Group, node: u64) -> bool {
        let replica = self.replica(group, node);
        replica.is_some_and(|it| {
            it.leader_node != 0
                && it.role != "learner"
                && !it.catching_up
                && self.entries_behind(group, it) <= ENTRIES_BEHIND_MAX
        })
    }

    fn group_problem(&self, group: &Group) -> Option<Problem> {
        let running: Vec<_> = group.members.iter().filter_map(|node| self.replica(group, *node)).collect();
        let (name, all) = (group.name(), group.members.len());
        if running.len() < group.majority() {
            if self.may_have_majority(group) {
                return None;
            }
            let what = format!("{name} has no majority: {} of {all} replicas run", running.len());
            return Some(Problem::new(what, if self.has_lost_meta_group() { LOST_META_GROUP } else { LOST_SHARDS }));
        }
        let has_leader = running.iter().any(|replica| leads(replica) || self.is_silent(replica.leader_node));
        (!has_leader).then(|| {
            Problem::new(
                format!("{name} has no leader"),
                "wait some seconds; if it stays so, check the nodes' network and logs",
            )
        })
    }

    fn replica_problem(&self, group: &Group, node: u64) -> Option<Problem> {
        let status = self.nodes.iter().find(|status| status.id == node)?;
        let NodeReport::Replicas(replicas) = &status.report else { return None };
        let name = group.name();
        let Some(replica) = replicas.iter().find(|replica| replica.shard == group.shard) else {
            let what = format!("{name} has no running replica on node {node}");
            return Some(Problem::new(what, "wait if the node has just started; otherwise look at its log"));
        };
        if replica.role == "stopped" {
            let what = format!("the replica of {name} on node {node} is stopped: {}", replica.rebuilt_because);
            return Some(Problem::new(what, "see \"A replica does not start\" in docs/operations/running.md"));
        }
        let behind = self.entries_behind(group, replica);
        (behind > ENTRIES_BEHIND_MAX).then(|| {
            let what = format!("the replica of {name} on node {node} is {behind} entries behind");
            Problem::new(what, "wait until it has caught up before another node is stopped")
        })
    }
}

/// A leader that has lost contact with its majority keeps its role, but names no leader.
fn leads(replica: &ReplicaStatus) -> bool {
    replica.role == "leader" && replica.leader_node != 0
}

fn node_problem(node: &NodeStatus) -> Option<Problem> {
    let (id, address) = (node.id, &node.address);
    match &node.report {
        NodeReport::Replicas(_) => None,
        NodeReport::ReplacedBy(other) => Some(Problem::new(
            format!("node {id} is lost, and its replicas are missing: node {other} has its address {address}"),
            "stop no other node until they are replaced; `granary cluster moves` shows the progress",
        )),
        NodeReport::OtherCluster(other) => Some(Problem::new(
            format!(
                "node {id} is missing, and a node of another cluster has its address {address}: other_cluster={other}"
            ),
            LOST_CLUSTER,
        )),
        NodeReport::Failed(error) if error.kind == ErrorKind::Forbidden => Some(Problem::new(
            format!("node {id} refuses the request for its status: {error}"),
            "give all nodes the same keys and authorities",
        )),
        NodeReport::Failed(_) if node.is_silent => Some(Problem::new(
            format!("node {id} does not respond at {address}"),
            "it may serve for others: check the network from here, and then the node",
        )),
        NodeReport::Failed(_) => Some(Problem::new(
            format!("node {id} does not respond at {address}"),
            "start the node, or check the network; after cluster.node_lost_after its replicas move to nodes without one",
        )),
    }
}

/// The problem for a line of the compactor, which has the name of a group and an error.
fn table_problem(line: &str) -> Problem {
    if let Some(((group, _), code)) = line.split_once(": ").zip(outage::kms_error_code(line)) {
        return Problem::new(format!("offline table: {group}: S3 refuses the KMS key: code={code}"), KMS_KEY_REFUSED);
    }
    if let Some(group) = damage::group_of_status_line(line) {
        let action = format!("`granary offline verify {group}` names them, and says how to repair the table");
        return Problem::new(format!("offline table: {line}"), &action);
    }
    let action = match outage::refusal(line) {
        Some(_) => STORE_REFUSES,
        None => "the compactor tries again; see docs/operations/offline-store.md if the table lost history",
    };
    Problem::new(format!("offline table: {line}"), action)
}

#[cfg(test)]
mod tests {
    use granary_proto::internal::{BackupReport, Catalog, ReplicaInfo, ShardInfo};
    use granary_types::{Error, ErrorKind};

    use super::*;

    /// One shard and the meta group, each with replicas on three nodes of which the first leads.
    fn healthy() -> ClusterState {
        let replica = |shard, node| ReplicaStatus {
            shard,
            role: if node == 1 { "leader" } else { "follower" }.to_owned(),
            leader_node: 1,
            applied_index: 5_000,
            ..ReplicaStatus::default()
        };
        let node = |id| NodeStatus {
            backup: None,
            machine: String::new(),
            refused_writes: Vec::new(),
            processes: Vec::new(),
            id,
            address: format!("node-{id}:7461"),
            report: NodeReport::Replicas(vec![replica(META, id), replica(1, id)]),
            memory_bytes: (0, 0),
            is_silent: false,
            configured_replicas: 3,
            calling_clusters: Vec::new(),
            warehouses: Vec::new(),
        };
        let replicas = (1..=3).map(|node| ReplicaInfo { replica: node, node }).collect();
        let shards = vec![ShardInfo { id: 1, replicas, ..ShardInfo::default() }];
        let catalog = Catalog { shards, ..Catalog::default() };
        ClusterState {
            catalog,
            nodes: (1..=3).map(node).collect(),
            processes: Vec::new(),
            silent_processes: Vec::new(),
            meta_members: vec![1, 2, 3],
        }
    }

    fn fail(state: &mut ClusterState, node: usize) {
        state.nodes[node - 1].report = NodeReport::Failed(Error::new(ErrorKind::Unavailable, "refused"));
    }

    fn cut_off(state: &mut ClusterState, node: usize) {
        let NodeReport::Replicas(replicas) = &mut state.nodes[node - 1].report else { unreachable!("it is healthy") };
        for replica in replicas {
            replica.leader_node = 0;
        }
    }

    fn problems(state: &ClusterState) -> Vec<String> {
        state.problems().into_iter().map(|problem| problem.what).collect()
    }

    #[test]
    fn an_almost_full_catalog_is_a_problem() {
        let (mut state, description) = (healthy(), "x".repeat(CATALOG_BYTES_MAX / 100 * 46));
        let group = granary_proto::v1::FeatureGroup { description, ..Default::default() };
        state.catalog.feature_groups.push(group.clone());
        assert!(problems(&state).is_empty());
        state.catalog.feature_groups.push(group);
        assert!(problems(&state)[0].starts_with("the catalog is almost full"));
    }

    #[test]
    fn a_node_may_be_stopped_only_if_every_group_keeps_a_majority() {
        let mut state = healthy();
        assert_eq!(problems(&state), Vec::<String>::new());
        assert!(state.reasons_not_to_stop(1).is_empty());
        fail(&mut state, 3);
        assert_eq!(problems(&state), ["node 3 does not respond at node-3:7461"]);
        assert_eq!(
            state.reasons_not_to_stop(1),
            [
                "the meta group would have 1 of 3 replicas up to date, and needs 2",
                "shard 1 would have 1 of 3 replicas up to date, and needs 2"
            ]
        );
        assert!(state.reasons_not_to_stop(3).is_empty(), "it does not serve anyway");
        assert!(state.reasons_not_to_stop(4).is_empty(), "it has no replicas");
    }

    #[test]
    fn silent_nodes_are_no_reason_for_a_restore() {
        let mut state = healthy();
        cut_off(&mut state, 1);
        for node in [2, 3] {
            fail(&mut state, node);
            state.nodes[node - 1].is_silent = true;
        }
        let text = format!("{:?}", state.problems());
        assert!(problems(&state)[0].starts_with("nodes 2 and 3 cannot be reached from here"), "{text}");
        assert!(["no majority", "salvage", "granary restore"].iter().all(|word| !text.contains(word)), "{text}");
        assert_eq!(state.leader_of(1), None);
    }

    #[test]
    fn too_few_replicas_are_a_problem() {
        let mut state = healthy();
        state.catalog.shards[0].replicas.truncate(1);
        assert_eq!(problems(&state), ["1 of 2 Raft groups have fewer than the 3 replicas of cluster.replicas"]);
    }

    #[test]
    fn groups_without_a_majority_are_the_first_problems() {
        let mut state = healthy();
        fail(&mut state, 2);
        state.nodes[2].report = NodeReport::ReplacedBy(100);
        let problems = problems(&state);
        assert_eq!(problems[0], "the meta group has no majority: 1 of 3 replicas run");
        assert_eq!(problems[1], "shard 1 has no majority: 1 of 3 replicas run");
        assert!(problems[3].starts_with("node 3 is lost") && problems.len() == 4, "{problems:?}");
    }

    #[test]
    fn a_node_that_is_cut_off_from_the_leaders_is_named() {
        let mut state = healthy();
        cut_off(&mut state, 2);
        assert_eq!(problems(&state), ["node 2 runs, but has no contact with the leaders on node 1: replicas=2"]);
        cut_off(&mut state, 1);
        assert_eq!(problems(&state), ["the meta group has no leader", "shard 1 has no leader"]);
    }

    #[test]
    fn a_broken_link_between_two_nodes_is_named() {
        let mut state = healthy();
        let NodeReport::Replicas(replicas) = &mut state.nodes[2].report else { unreachable!("it is healthy") };
        replicas[1].leader_node = 0;
        assert_eq!(problems(&state), ["node 3 runs, but has no contact with the leaders on node 1: replicas=1"]);
    }

    #[test]
    fn events_need_a_compactor_even_if_none_has_ever_run() {
        let mut state = healthy();
        let NodeReport::Replicas(replicas) = &mut state.nodes[0].report else { unreachable!("it is healthy") };
        replicas[1].change_log_last = 1;
        assert_eq!(problems(&state), ["no compactor reports to the nodes, so the offline store falls behind"]);
    }

    #[test]
    fn a_history_that_lags_beyond_the_flush_interval_is_a_problem() {
        let mut state = healthy();
        let NodeReport::Replicas(replicas) = &mut state.nodes[0].report else { unreachable!("it is healthy") };
        replicas[1].change_log_age_ms = 31_000;
        for (flush_interval_ms, expected) in [(5_000, 1), (60_000, 0)] {
            let flush_interval_ms = Some(flush_interval_ms);
            state.processes = vec![ProcessReport { role: "dev".to_owned(), flush_interval_ms, ..Default::default() }];
            assert_eq!(problems(&state), ["the history lags behind the online store: seconds=31"][..expected]);
        }
    }

    fn router(name: &str, uptime_ms: u64) -> ProcessReport {
        ProcessReport { role: "router".to_owned(), name: name.to_owned(), uptime_ms, ..ProcessReport::default() }
    }

    #[test]
    fn a_silent_router_is_missed_unless_it_was_stopped_or_replaced() {
        let mut state = healthy();
        state.processes.push(router("a", 90_000));
        state.silent_processes.push(ProcessReport { age_ms: 40_000, ..router("b", 50_000) });
        state.silent_processes.push(ProcessReport { age_ms: 40_000, is_stopping: true, ..router("c", 50_000) });
        assert_eq!(problems(&state), ["router b has stopped reporting: it is dead, hangs, or reaches no node"]);
        state.processes.push(router("d", 30_000));
        assert!(problems(&state).is_empty());
    }

    #[test]
    fn routers_should_not_all_be_on_one_of_several_machines() {
        let (mut state, on) =
            (healthy(), |machine: &str| ProcessReport { machine: machine.to_owned(), ..router("r", 0) });
        state.processes = vec![on("m1"), on("m1")];
        assert!(problems(&state).is_empty());
        "m2".clone_into(&mut state.nodes[0].machine);
        assert_eq!(problems(&state), ["all 2 routers share the machine m1, whose failure would stop gets and puts"]);
        state.processes.push(on("m2"));
        assert!(problems(&state).is_empty());
    }

    #[test]
    fn a_compactor_that_has_stopped_reporting_is_named() {
        let mut state = healthy();
        state.nodes[0].backup = Some(BackupReport { age_ms: 2 * BACKUP_AGE_MS_MAX, ..BackupReport::default() });
        assert_eq!(problems(&state), ["no compactor reports to the nodes, so the offline store falls behind"]);
        state.processes.push(ProcessReport { role: "compactor".to_owned(), ..ProcessReport::default() });
        assert_eq!(problems(&state), Vec::<String>::new());
    }

    #[test]
    fn a_refused_kms_key_is_one_sentence() {
        let of = |body: &str| {
            let request = "Error performing PUT http://s3/KMS.a in 1ms";
            table_problem(&format!("users: {request} - Server returned non-2xx status code: 403 Forbidden: {body}"))
        };
        let denied = of("<Code>AccessDenied</Code><Message>not authorized to perform: kms:Decrypt</Message>");
        assert_eq!(denied.what, "offline table: users: S3 refuses the KMS key: code=kms:Decrypt");
        assert_eq!(of("<Code>KMS.DisabledException</Code>").action, KMS_KEY_REFUSED);
        assert_eq!(of("<Code>AccessDenied</Code>").action, STORE_REFUSES);
    }

    #[test]
    fn a_replica_that_is_far_behind_counts_as_missing() {
        let mut state = healthy();
        let NodeReport::Replicas(replicas) = &mut state.nodes[1].report else { unreachable!("it is healthy") };
        replicas[1].applied_index = 100;
        assert_eq!(problems(&state), ["the replica of shard 1 on node 2 is 4900 entries behind"]);
        assert_eq!(state.reasons_not_to_stop(3).len(), 1);
    }
}
