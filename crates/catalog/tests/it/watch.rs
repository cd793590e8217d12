//! Tests of the catalog client against a small server that sends what the test wants.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use granary_catalog::watch::{CatalogClient, Settings, follow, wait_for};
use granary_catalog::{CatalogState, CatalogView};
use granary_proto::convert::cluster_to_wire;
use granary_proto::internal::meta_server::{Meta, MetaServer};
use granary_proto::internal::{
    Catalog, Node, ReadCatalogVersionRequest, ReadCatalogVersionResponse, WatchCatalogRequest,
};
use granary_runtime::{Runtime, TaskKind};
use granary_types::{ClusterId, ErrorKind};
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{TcpListenerStream, WatchStream};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use crate::commands::CLUSTER;

/// Long enough for a busy machine. A wait ends as soon as its condition holds.
const PATIENCE: Duration = Duration::from_secs(30);

/// Sends every watcher the current catalog, even if it is older than one it sent before.
struct Scripted {
    catalog: watch::Receiver<Catalog>,
    asked: mpsc::UnboundedSender<u64>,
}

#[tonic::async_trait]
impl Meta for Scripted {
    async fn watch_catalog(
        &self,
        request: Request<WatchCatalogRequest>,
    ) -> Result<Response<BoxStream<Catalog>>, Status> {
        // The test may not be listening for requests.
        let _ = self.asked.send(request.into_inner().after_version);
        Ok(Response::new(Box::pin(WatchStream::new(self.catalog.clone()).map(Ok))))
    }

    async fn read_catalog_version(
        &self,
        _: Request<ReadCatalogVersionRequest>,
    ) -> Result<Response<ReadCatalogVersionResponse>, Status> {
        Ok(Response::new(ReadCatalogVersionResponse { version: self.catalog.borrow().version }))
    }
}

/// A running server. It closes its streams and stops when `catalog` is dropped.
struct Server {
    address: SocketAddr,
    catalog: watch::Sender<Catalog>,
    asked: mpsc::UnboundedReceiver<u64>,
    task: JoinHandle<()>,
}

impl Server {
    async fn start(runtime: &Runtime, address: SocketAddr, catalog: Catalog) -> Self {
        let listener = TcpListener::bind(address).await.expect("the port is free");
        let address = listener.local_addr().expect("it is bound");
        let (sender, receiver) = watch::channel(catalog);
        let (asked_sender, asked) = mpsc::unbounded_channel();
        let service = MetaServer::new(Scripted { catalog: receiver.clone(), asked: asked_sender });
        let mut stopped = receiver;
        let task = runtime.spawn(TaskKind::Request, "scripted meta", async move {
            let ended = async move { while stopped.changed().await.is_ok() {} };
            tonic::transport::Server::builder()
                .add_service(service)
                .serve_with_incoming_shutdown(TcpListenerStream::new(listener), ended)
                .await
                .expect("the server serves");
        });
        Self { address, catalog: sender, asked, task }
    }

    async fn on_free_port(runtime: &Runtime, catalog: Catalog) -> Self {
        Self::start(runtime, "127.0.0.1:0".parse().expect("an address"), catalog).await
    }

    async fn stop(self) -> SocketAddr {
        drop(self.catalog);
        self.task.await.expect("the server ends");
        self.address
    }
}

/// A catalog that has only a version.
fn version(version: u64) -> Catalog {
    Catalog { version, ..CatalogState::new(CLUSTER).to_wire() }
}

/// A catalog with one node.
fn with_node(number: u64, address: SocketAddr) -> Catalog {
    let node = Node { id: 1, uuid: vec![1; 16].into(), address: address.to_string(), wrapping_key: String::new() };
    Catalog { nodes: vec![node], ..version(number) }
}

fn quick() -> Settings {
    Settings { backoff_min: Duration::from_millis(5), backoff_max: Duration::from_millis(40), ..Settings::default() }
}

async fn reaches(view: &mut watch::Receiver<Arc<CatalogView>>, version: u64) {
    wait_for(view, |view| view.version >= version, PATIENCE).await.expect("the version comes");
    assert_eq!(view.borrow().version, version);
}

#[tokio::test]
async fn a_view_starts_empty_and_is_updated() {
    let runtime = Runtime::system();
    let server = Server::on_free_port(&runtime, version(3)).await;
    let mut view = follow(&runtime, vec![server.address.to_string()]);
    reaches(&mut view, 3).await;
    server.catalog.send_replace(version(8));
    reaches(&mut view, 8).await;
    assert_eq!(view.borrow().cluster, CLUSTER);
}

#[tokio::test]
async fn a_view_never_goes_back() {
    let runtime = Runtime::system();
    let mut server = Server::on_free_port(&runtime, version(5)).await;
    let mut view = CatalogClient::spawn_with(&runtime, vec![server.address.to_string()], quick());
    reaches(&mut view, 5).await;
    assert_eq!(server.asked.recv().await, Some(0));

    // The node comes back at the same address with an older catalog.
    let address = server.stop().await;
    let mut server = Server::start(&runtime, address, version(2)).await;
    assert_eq!(server.asked.recv().await, Some(5), "the client says what it has");
    server.catalog.send_replace(version(4));
    server.catalog.send_replace(version(6));
    view.changed().await.expect("the client is running");
    assert_eq!(view.borrow_and_update().version, 6, "neither 2 nor 4 was shown");
}

#[tokio::test]
async fn unreachable_seeds_are_skipped_and_nodes_of_the_catalog_are_used() {
    let runtime = Runtime::system();
    let learned = Server::on_free_port(&runtime, version(20)).await;
    let seed = Server::on_free_port(&runtime, with_node(10, learned.address)).await;
    // Bound but not listening, so that no other process gets the port meanwhile.
    let dead = TcpSocket::new_v4().expect("a socket");
    dead.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let dead_address = dead.local_addr().expect("it is bound");
    let seeds = vec![dead_address.to_string(), seed.address.to_string(), "no address".to_owned()];
    let mut view = CatalogClient::spawn_with(&runtime, seeds, quick());
    reaches(&mut view, 10).await;
    // No seed is up any more, but the node in the catalog is.
    seed.stop().await;
    reaches(&mut view, 20).await;
}

#[tokio::test]
async fn an_idle_node_is_replaced_by_another() {
    let runtime = Runtime::system();
    let cut_off = Server::on_free_port(&runtime, version(7)).await;
    let current = Server::on_free_port(&runtime, version(9)).await;
    let seeds = vec![cut_off.address.to_string(), current.address.to_string()];
    let settings = Settings { idle_timeout: Duration::from_millis(50), ..quick() };
    let mut view = CatalogClient::spawn_with(&runtime, seeds, settings);
    eventually_reaches(&mut view, 9).await;
    cut_off.catalog.send_replace(version(11));
    eventually_reaches(&mut view, 11).await;
}

/// Like `reaches`, but other versions may come first.
async fn eventually_reaches(view: &mut watch::Receiver<Arc<CatalogView>>, version: u64) {
    wait_for(view, |view| view.version == version, PATIENCE).await.expect("the version comes");
}

#[tokio::test]
async fn catalogs_of_other_clusters_and_malformed_ones_are_ignored() {
    let runtime = Runtime::system();
    let server = Server::on_free_port(&runtime, version(1)).await;
    let mut view = CatalogClient::spawn_with(&runtime, vec![server.address.to_string()], quick());
    reaches(&mut view, 1).await;
    let mut server = server;
    assert_eq!(server.asked.recv().await, Some(0));
    for wrong in [
        Catalog { cluster: cluster_to_wire(ClusterId(1)), ..version(2) },
        Catalog { slot_shards: vec![1], ..version(3) },
    ] {
        server.catalog.send_replace(wrong);
        assert_eq!(server.asked.recv().await, Some(1), "the client comes again and has version 1");
    }
    server.catalog.send_replace(version(4));
    reaches(&mut view, 4).await;
}

#[tokio::test]
async fn the_client_stops_at_shutdown() {
    let runtime = Runtime::system();
    let child = runtime.child();
    let server = Server::on_free_port(&runtime, version(1)).await;
    let mut view = follow(&child, vec![server.address.to_string()]);
    reaches(&mut view, 1).await;
    child.begin_shutdown();
    let error = wait_for(&mut view, |view| view.version > 1, PATIENCE).await.expect_err("nothing comes any more");
    assert_eq!((error.kind, error.message.as_str()), (ErrorKind::Unavailable, "the catalog client has stopped"));
    assert_eq!(view.borrow().version, 1, "what was known stays known");
}

#[tokio::test]
async fn the_client_stops_when_all_receivers_are_dropped() {
    let runtime = Runtime::system();
    let server = Server::on_free_port(&runtime, version(1)).await;
    let mut view = follow(&runtime, vec![server.address.to_string()]);
    reaches(&mut view, 1).await;
    drop(view);
    // The server stops only after its connections are closed, so the client has closed its own.
    server.stop().await;
}

#[tokio::test]
async fn waiting_times_out() {
    let (_sender, mut view) = watch::channel(Arc::new(CatalogView::empty()));
    let error =
        wait_for(&mut view, |view| view.version > 0, Duration::from_millis(10)).await.expect_err("nothing comes");
    assert_eq!(error.kind, ErrorKind::Unavailable);
    assert_eq!(error.message, "timed out while waiting for a change of the catalog: version=0 waited_ms=10");
}
