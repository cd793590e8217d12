//! Three fake nodes: a real catalog, a hash map as the store, and a script of faults.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use granary_api::{Api, Authenticated, PublicServer};
use granary_auth::AccessControl;
use granary_catalog::{CatalogState, CatalogView};
use granary_proto::internal::RowStatus;
use granary_proto::internal::meta_command::Command;
use granary_proto::internal::meta_server::{Meta, MetaServer};
use granary_proto::internal::shard_server::{Shard, ShardServer};
use granary_proto::internal::write::{Delete, Kind};
use granary_proto::internal::write_outcome::Status as Outcome;
use granary_proto::internal::{self, shard_list_response, shard_read_response, shard_write_response};
use granary_proto::v1;
use granary_router::{Router, Settings};
use granary_runtime::Runtime;
use granary_transport::Services;
use granary_types::{ClusterId, EventTime, FeatureOrdinal};
use prometheus::Registry;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::{Request, Response, Status};

/// A fault of the next write, whichever node receives it.
#[derive(Debug, Clone, Copy)]
pub(crate) enum WriteFault {
    /// The node does not lead and names this leader; 0 names none.
    NotLeader(u64),
    /// The shard does not own the slot. After the response the catalog shows a later epoch of every slot.
    WrongShard,
    /// The write is applied, and the response is lost.
    LoseResponse,
    /// The node never responds.
    Hang,
    /// The change log has reached its limit.
    ChangeLogFull,
}

/// A record that makes every response larger than a message may be.
pub(crate) const HUGE: &str = "huge";

#[derive(Default)]
struct Store {
    index: u64,
    accepted: HashSet<Bytes>,
    rows: HashMap<(u32, Bytes), internal::Write>,
}

struct Shared {
    catalog: Mutex<CatalogState>,
    published: watch::Sender<Arc<CatalogView>>,
    leader: AtomicU64,
    store: Mutex<Store>,
    script: Mutex<VecDeque<WriteFault>>,
    writes: Mutex<Vec<internal::ShardWriteRequest>>,
    reads: watch::Sender<u64>,
    /// The reads without keys, and the other reads that a hanging node has got.
    probes: watch::Sender<u64>,
    hung_reads: watch::Sender<u64>,
    keys_read: AtomicU64,
    proposals_lost: AtomicU64,
    read_fault: Mutex<Option<ReadFault>>,
    /// The shard that responds to no write.
    hung_shard: Mutex<Option<u32>>,
}

/// A fault of all reads until it is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadFault {
    /// This node never responds.
    Hang(u64),
    /// This shard never responds.
    HangShard(u32),
    /// Every node refuses reads.
    Refuse,
}

/// The nodes and the catalog that routers watch.
pub(crate) struct Cluster {
    shared: Arc<Shared>,
    catalog: watch::Receiver<Arc<CatalogView>>,
}

pub(crate) fn any_event_time() -> Settings {
    Settings { event_time_ahead_max: Duration::MAX, ..Settings::default() }
}

/// The public API, which admits everybody.
pub(crate) type OpenApi = Authenticated<PublicServer>;

impl Cluster {
    /// Three nodes on free ports with one shard, led by node 1.
    pub(crate) async fn start() -> Self {
        Self::with_shards(1).await
    }

    /// Three nodes with this number of shards.
    pub(crate) async fn with_shards(shards: u32) -> Self {
        let (published, catalog) = watch::channel(Arc::new(CatalogView::empty()));
        let shared = Arc::new(Shared {
            catalog: Mutex::new(CatalogState::new(ClusterId(7))),
            published,
            leader: AtomicU64::new(1),
            store: Mutex::default(),
            script: Mutex::default(),
            writes: Mutex::default(),
            reads: watch::Sender::default(),
            probes: watch::Sender::default(),
            hung_reads: watch::Sender::default(),
            keys_read: AtomicU64::default(),
            proposals_lost: AtomicU64::new(0),
            read_fault: Mutex::default(),
            hung_shard: Mutex::default(),
        });
        for id in 1..=3 {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
            let address = listener.local_addr().expect("it is bound").to_string();
            let node = Node { id, shared: Arc::clone(&shared) };
            let services = Services::default().with(ShardServer::new(node.clone())).with(MetaServer::new(node));
            let server = tonic::transport::Server::builder().add_routes(services.into_routes(Default::default()));
            tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
            let uuid = Bytes::copy_from_slice(&u128::from(id).to_be_bytes());
            shared.apply(&Command::RegisterNode(internal::RegisterNode {
                node: id,
                uuid,
                address,
                wrapping_key: String::new(),
            }));
        }
        shared.apply(&Command::CreateShards(internal::CreateShards { shards, replicas: 3, awaits_restore: false }));
        Self { shared, catalog }
    }

    pub(crate) fn router(&self, settings: Settings, registry: &Registry) -> Router {
        Router::new(Runtime::system(), self.catalog.clone(), settings, registry)
    }

    /// A router with the current catalog, which receives no changes.
    pub(crate) fn lagging_router(&self) -> Router {
        let (_, catalog) = watch::channel(Arc::clone(&self.catalog.borrow()));
        Router::new(Runtime::system(), catalog, Settings::default(), &Registry::new())
    }

    /// A router that has the catalog as it is now, and changes only when the test sends it a newer one.
    pub(crate) fn delayed_router(&self) -> (watch::Sender<Arc<CatalogView>>, Router) {
        let (sender, catalog) = watch::channel(self.view());
        (sender, Router::new(Runtime::system(), catalog, any_event_time(), &Registry::new()))
    }

    /// The newest catalog.
    pub(crate) fn view(&self) -> Arc<CatalogView> {
        Arc::clone(&self.catalog.borrow())
    }

    /// The whole API with its own router, which accepts any event time, so that records of tests never expire.
    pub(crate) async fn api(&self) -> OpenApi {
        let registry = Registry::new();
        self.api_in(self.router(any_event_time(), &registry), registry).await
    }

    /// The whole API with `router`.
    pub(crate) async fn api_over(&self, router: Router) -> OpenApi {
        self.api_in(router, Registry::new()).await
    }

    async fn api_in(&self, router: Router, registry: Registry) -> OpenApi {
        let ready = router.clone();
        let readiness = Arc::new(move || ready.ready().map_err(|error| error.to_string()));
        let access = AccessControl::open(router.runtime());
        let api = Api::new(router, granary_api::Settings::default(), registry, readiness);
        Authenticated::new(access, api.into_service().await.expect("the descriptors are read"))
    }

    pub(crate) fn raise_cluster_version(&self, version: u32) {
        let meta_replicas = (1..=3).map(|node| internal::ReplicaInfo { replica: node, node }).collect();
        let raise = internal::RaiseClusterVersion { version, meta_replicas };
        let change = Some(internal::membership_command::Change::RaiseClusterVersion(raise));
        self.shared.apply(&Command::Membership(internal::MembershipCommand { change }));
    }

    pub(crate) fn lead(&self, node: u64) {
        self.shared.leader.store(node, Ordering::SeqCst);
    }

    /// Sets the faults of the next writes, one for each.
    pub(crate) fn script(&self, steps: impl IntoIterator<Item = WriteFault>) {
        self.shared.script.lock().expect("no panic").extend(steps);
    }

    /// Loses the responses to the next `count` commands of the meta group, which are applied.
    pub(crate) fn lose_proposals(&self, count: u64) {
        self.shared.proposals_lost.store(count, Ordering::SeqCst);
    }

    /// Every existing or deleted feature group, as the meta group stores it.
    pub(crate) fn feature_groups(&self) -> Vec<v1::FeatureGroup> {
        self.shared.catalog.lock().expect("no panic").to_wire().feature_groups
    }

    /// The write requests that any node received.
    pub(crate) fn writes(&self) -> Vec<internal::ShardWriteRequest> {
        self.shared.writes.lock().expect("no panic").clone()
    }

    /// The number of read requests that any node received.
    pub(crate) fn reads(&self) -> u64 {
        *self.shared.reads.borrow()
    }

    /// The number of keys in these requests.
    pub(crate) fn keys_read(&self) -> u64 {
        self.shared.keys_read.load(Ordering::SeqCst)
    }

    /// Waits until `count` read requests have been received.
    pub(crate) async fn wait_until_reads(&self, count: u64) {
        self.shared.reads.subscribe().wait_for(|reads| *reads >= count).await.expect("the cluster is there");
    }

    pub(crate) fn probes(&self) -> u64 {
        *self.shared.probes.borrow()
    }

    pub(crate) fn hung_reads(&self) -> u64 {
        *self.shared.hung_reads.borrow()
    }

    pub(crate) fn hang_writes(&self, shard: u32) {
        *self.shared.hung_shard.lock().expect("no panic") = Some(shard);
    }

    pub(crate) fn fault_reads(&self, fault: Option<ReadFault>) {
        *self.shared.read_fault.lock().expect("no panic") = fault;
    }

    /// The number of accepted client writes.
    pub(crate) fn accepted(&self) -> usize {
        self.shared.store.lock().expect("no panic").accepted.len()
    }
}

impl Shared {
    fn apply(&self, command: &Command) -> internal::MetaReply {
        let mut catalog = self.catalog.lock().expect("no panic");
        let command = internal::MetaCommand { command: Some(command.clone()) };
        let index = catalog.version() + 1;
        let reply = catalog.apply(index, &command).expect("a known command");
        self.published.send_replace(Arc::new(catalog.view()));
        reply
    }

    fn raise_epochs(&self) {
        let mut wire = self.catalog.lock().expect("no panic").to_wire();
        wire.version += 1;
        wire.slot_epochs.iter_mut().for_each(|epoch| *epoch += 1);
        self.published.send_replace(Arc::new(CatalogView::from_wire(&wire).expect("a whole catalog")));
    }
}

impl Store {
    fn write(&mut self, write: internal::Write) -> internal::WriteOutcome {
        let outcome =
            |status: Outcome| internal::WriteOutcome { status: status.into(), stamp: 1, ..Default::default() };
        if !self.accepted.insert(write.id.clone()) {
            return outcome(Outcome::Duplicate);
        }
        let key = (write.feature_group, write.record.clone());
        if matches!(write.kind, Some(Kind::Delete(Delete { is_hard: true }))) {
            self.rows.remove(&key);
            return outcome(Outcome::Applied);
        }
        let time = |write: &internal::Write| (write.event_seconds, write.event_nanos);
        if !write.online {
            return outcome(Outcome::Superseded);
        }
        if let Some((seconds, nanos)) = self.rows.get(&key).map(time).filter(|old| *old > time(&write)) {
            let newer = EventTime::from_parts(seconds, nanos).expect("it was taken");
            return outcome(Outcome::Superseded).with_newer(Some(newer));
        }
        self.rows.insert(key, write);
        outcome(Outcome::Applied)
    }

    /// All records at once, in order.
    fn list(&self, request: &internal::ShardListRequest) -> internal::ShardListed {
        let after = request.after.as_ref().map(|after| (after.slot, after.record.clone()));
        let slots: HashSet<u32> = request.slots.iter().flat_map(|owned| &owned.slots).copied().collect();
        let here = self.rows.values().filter(|write| write.feature_group == request.feature_group);
        let live = here.filter(|write| matches!(write.kind, Some(Kind::Put(_))) && slots.contains(&write.slot));
        let mut places: Vec<_> = live.map(|write| (write.slot, write.record.clone())).collect();
        places.retain(|place| Some(place) > after.as_ref());
        places.sort_unstable();
        let place = |(slot, record): (u32, Bytes)| internal::RecordPosition { slot, record };
        let end = places.get(request.records_max as usize - 1).filter(|last| Some(*last) != places.last()).cloned();
        places.truncate(request.records_max as usize);
        let listed = |(slot, record): (u32, Bytes)| {
            let key = internal::RecordKey { slot, feature_group: request.feature_group, record, ..Default::default() };
            let row = request.rows.as_ref().map(|projection| self.read(&key, &projection.ordinals));
            internal::ListedRecord { place: Some(place((slot, key.record))), row }
        };
        internal::ShardListed { records: places.into_iter().map(listed).collect(), end: end.map(place) }
    }

    fn read(&self, key: &internal::RecordKey, ordinals: &[u32]) -> internal::RowResult {
        let found = self.rows.get(&(key.feature_group, key.record.clone()));
        let Some(write) = found.filter(|write| matches!(write.kind, Some(Kind::Put(_)))) else {
            return internal::RowResult { status: RowStatus::NotFound.into(), ..Default::default() };
        };
        let ordinals: Vec<_> =
            ordinals.iter().map(|ordinal| FeatureOrdinal(u16::try_from(*ordinal).expect("small"))).collect();
        let row = match ordinals.is_empty() {
            true => write.row.clone(),
            false => granary_row::project(&write.row, &ordinals).expect("a row"),
        };
        internal::RowResult {
            status: RowStatus::Found.into(),
            row,
            event_seconds: write.event_seconds,
            event_nanos: write.event_nanos,
            ..Default::default()
        }
    }
}

#[derive(Clone)]
struct Node {
    id: u64,
    shared: Arc<Shared>,
}

impl Node {
    fn leader_elsewhere(&self) -> Option<internal::NotLeader> {
        let leader_node = self.shared.leader.load(Ordering::SeqCst);
        (leader_node != self.id).then_some(internal::NotLeader { leader_node })
    }

    fn written(&self, outcomes: Vec<internal::WriteOutcome>) -> internal::ShardWriteResponse {
        let raft_index = self.shared.store.lock().expect("no panic").index;
        let result =
            shard_write_response::Result::Written(internal::ShardWritten { raft_index, outcomes, times: None });
        internal::ShardWriteResponse { result: Some(result) }
    }

    async fn read_shard(&self, request: internal::ShardReadRequest) -> Result<internal::ShardReadResponse, Status> {
        let fault = *self.shared.read_fault.lock().expect("no panic");
        match fault {
            Some(ReadFault::Hang(node)) if node == self.id => {
                self.shared.hung_reads.send_modify(|reads| *reads += 1);
                std::future::pending().await
            }
            Some(ReadFault::HangShard(shard)) if shard == request.shard => std::future::pending().await,
            Some(ReadFault::Refuse) => return Err(Status::unavailable("as told")),
            Some(ReadFault::Hang(_) | ReadFault::HangShard(_)) | None => {}
        }
        self.shared.keys_read.fetch_add(request.keys.len() as u64, Ordering::SeqCst);
        if request.keys.iter().any(|key| key.record == HUGE) {
            return Err(Status::out_of_range("the answer is larger than a message may be"));
        }
        if request.level() == internal::ReadLevel::Linearizable
            && let Some(elsewhere) = self.leader_elsewhere()
        {
            let result = shard_read_response::Result::NotLeader(elsewhere);
            return Ok(internal::ShardReadResponse { result: Some(result) });
        }
        let store = self.shared.store.lock().expect("no panic");
        let ordinals = |place: usize| match request.key_projection.get(place) {
            Some(projection) => request.projections[*projection as usize].ordinals.as_slice(),
            None => &[],
        };
        let rows = request.keys.iter().enumerate().map(|(place, key)| store.read(key, ordinals(place))).collect();
        let rows = internal::ShardRows { applied_index: store.index, rows, ..Default::default() };
        let result = shard_read_response::Result::Rows(rows);
        Ok(internal::ShardReadResponse { result: Some(result) })
    }

    fn apply(&self, writes: Vec<internal::Write>) -> Vec<internal::WriteOutcome> {
        let mut store = self.shared.store.lock().expect("no panic");
        store.index += 1;
        writes.into_iter().map(|write| store.write(write)).collect()
    }
}

#[tonic::async_trait]
impl Shard for Node {
    async fn write(
        &self,
        request: Request<internal::ShardWriteRequest>,
    ) -> Result<Response<internal::ShardWriteResponse>, Status> {
        let request = request.into_inner();
        self.shared.writes.lock().expect("no panic").push(request.clone());
        let all = |status: Outcome| {
            let outcome = internal::WriteOutcome { status: status.into(), epoch: 9, ..Default::default() };
            vec![outcome; request.writes.len()]
        };
        let not_leader = |not_leader| {
            let result = shard_write_response::Result::NotLeader(not_leader);
            Ok(Response::new(internal::ShardWriteResponse { result: Some(result) }))
        };
        let step = self.shared.script.lock().expect("no panic").pop_front();
        let hangs = *self.shared.hung_shard.lock().expect("no panic") == Some(request.shard);
        match step.or(hangs.then_some(WriteFault::Hang)) {
            Some(WriteFault::NotLeader(leader_node)) => not_leader(internal::NotLeader { leader_node }),
            Some(WriteFault::WrongShard) => {
                self.shared.raise_epochs();
                Ok(Response::new(self.written(all(Outcome::WrongShard))))
            }
            Some(WriteFault::ChangeLogFull) => Ok(Response::new(self.written(all(Outcome::ChangeLogFull)))),
            Some(WriteFault::LoseResponse) => {
                self.apply(request.writes);
                Err(Status::unknown("the answer is lost"))
            }
            Some(WriteFault::Hang) => std::future::pending().await,
            None => match self.leader_elsewhere() {
                Some(elsewhere) => not_leader(elsewhere),
                None => {
                    let outcomes = self.apply(request.writes);
                    Ok(Response::new(self.written(outcomes)))
                }
            },
        }
    }

    async fn read(
        &self,
        request: Request<internal::ShardReadRequest>,
    ) -> Result<Response<internal::ShardReadResponse>, Status> {
        self.shared.reads.send_modify(|reads| *reads += 1);
        self.read_shard(request.into_inner()).await.map(Response::new)
    }

    async fn read_shards(
        &self,
        request: Request<internal::ReadShardsRequest>,
    ) -> Result<Response<internal::ReadShardsResponse>, Status> {
        let (requested, mut parts) = (request.into_inner().parts, Vec::new());
        let (fault, is_alone) = (*self.shared.read_fault.lock().expect("no panic"), requested.len() == 1);
        if requested.is_empty() {
            self.shared.probes.send_modify(|probes| *probes += 1);
            let hangs = matches!(fault, Some(ReadFault::Hang(node)) if node == self.id);
            return if hangs { std::future::pending().await } else { Ok(Response::new(Default::default())) };
        }
        self.shared.reads.send_modify(|reads| *reads += 1);
        for part in requested {
            let is_slow = !is_alone && matches!(fault, Some(ReadFault::HangShard(shard)) if shard == part.shard);
            parts.push(if is_slow { Default::default() } else { self.read_shard(part).await? });
        }
        Ok(Response::new(internal::ReadShardsResponse { parts, votes: Vec::new(), times: None }))
    }

    async fn list(
        &self,
        request: Request<internal::ShardListRequest>,
    ) -> Result<Response<internal::ShardListResponse>, Status> {
        let request = request.into_inner();
        if let Some(elsewhere) = self.leader_elsewhere() {
            let result = shard_list_response::Result::NotLeader(elsewhere);
            return Ok(Response::new(internal::ShardListResponse { result: Some(result) }));
        }
        let listed = self.shared.store.lock().expect("no panic").list(&request);
        let result = shard_list_response::Result::Listed(listed);
        Ok(Response::new(internal::ShardListResponse { result: Some(result) }))
    }
}

#[tonic::async_trait]
impl Meta for Node {
    async fn propose(
        &self,
        request: Request<internal::ProposeRequest>,
    ) -> Result<Response<internal::ProposeResponse>, Status> {
        let command = request.into_inner().command.and_then(|command| command.command);
        let reply = self.shared.apply(&command.ok_or_else(|| Status::invalid_argument("no command"))?);
        let lost = &self.shared.proposals_lost;
        if lost.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)).is_ok() {
            return Err(Status::unknown("the answer is lost"));
        }
        Ok(Response::new(internal::ProposeResponse { reply: Some(reply) }))
    }

    async fn read_catalog_version(
        &self,
        _: Request<internal::ReadCatalogVersionRequest>,
    ) -> Result<Response<internal::ReadCatalogVersionResponse>, Status> {
        let version = self.shared.catalog.lock().expect("no panic").version();
        Ok(Response::new(internal::ReadCatalogVersionResponse { version }))
    }
}

/// A group with an identifier, an event time and three features, in both stores.
pub(crate) fn orders() -> v1::CreateFeatureGroupRequest {
    let feature = |name: &str, kind: v1::FeatureType| v1::Feature {
        name: name.into(),
        r#type: kind.into(),
        ..v1::Feature::default()
    };
    v1::CreateFeatureGroupRequest {
        name: "orders".into(),
        features: vec![
            feature("id", v1::FeatureType::String),
            feature("at", v1::FeatureType::String),
            feature("total", v1::FeatureType::Fractional),
            feature("items", v1::FeatureType::Integral),
            feature("note", v1::FeatureType::String),
        ],
        record_identifier_feature: "id".into(),
        event_time_feature: "at".into(),
        online: Some(v1::OnlineConfig::default()),
        offline: Some(v1::OfflineConfig { s3_uri: "s3://bucket/features".into(), ..v1::OfflineConfig::default() }),
        ..v1::CreateFeatureGroupRequest::default()
    }
}
