//! An echo server that shows what gRPC and JSON over HTTP cost by themselves. It runs in its own process, like Granary
//! and its peers.

use std::sync::Arc;

use anyhow::Context;
use axum::routing::{get, post};
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::process::Command;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Request, Response, Status};

use crate::channels::Channels;
use crate::closed_loop::{Measurement, measure_calls};
use crate::granary::{self, Sizes};
use crate::http::{self, RestCall};
use crate::options::{Load, SystemOptions};
use crate::process::Process;
use crate::protos::echo::echo_client::EchoClient;
use crate::protos::echo::echo_server::{Echo as EchoApi, EchoServer};
use crate::protos::echo::{EchoRequest, EchoResponse};
use crate::rest_responses;

/// The argument that starts this program as the echo server.
pub(crate) const SERVE: &str = "serve-echo";
/// The number of records in a batch.
const RECORDS: u64 = 100;

/// The call to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    /// A gRPC call whose request and response are as large as for this operation of Granary.
    Like(granary::Op),
    /// The same call through a server that only forwards it, which is the minimum that a router does.
    Relayed(granary::Op),
    /// A JSON response like that of a REST API.
    Json { shape: RestCall, records: u64 },
}

struct Service;

#[tonic::async_trait]
impl EchoApi for Service {
    async fn call(&self, request: Request<EchoRequest>) -> Result<Response<EchoResponse>, Status> {
        let bytes = usize::try_from(request.into_inner().response_bytes).unwrap_or(0);
        Ok(Response::new(EchoResponse { payload: Bytes::from(vec![7; bytes]) }))
    }
}

/// Forwards every request to the echo server.
struct Relay(EchoClient<Channel>);

#[tonic::async_trait]
impl EchoApi for Relay {
    async fn call(&self, request: Request<EchoRequest>) -> Result<Response<EchoResponse>, Status> {
        self.0.clone().call(request.into_inner()).await
    }
}

/// Runs the server until standard input is closed, which also happens when the parent process ends.
pub(crate) async fn serve() -> anyhow::Result<()> {
    let grpc = TcpListener::bind("127.0.0.1:0").await?;
    let relay = TcpListener::bind("127.0.0.1:0").await?;
    let json = TcpListener::bind("127.0.0.1:0").await?;
    let grpc_address = grpc.local_addr()?;
    let addresses = format!("{grpc_address} {} {}\n", relay.local_addr()?, json.local_addr()?);
    let server = Server::builder().add_service(EchoServer::new(Service));
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(grpc).with_nodelay(Some(true))));
    let server = Server::builder()
        .add_service(EchoServer::new(Relay(client(connect(&grpc_address.to_string(), 1).await?.first()))));
    tokio::spawn(server.serve_with_incoming(TcpIncoming::from(relay).with_nodelay(Some(true))));
    let routes = axum::Router::new()
        .route("/FeatureGroup/{name}", get(rest_responses::get_record))
        .route("/BatchGetRecord", post(rest_responses::batch_get_record))
        .route("/get-online-features", post(rest_responses::get_online_features))
        .with_state(Arc::new(rest_responses::PreparedResponses::new(RECORDS)));
    let json = axum::serve::ListenerExt::tap_io(json, |stream| drop(stream.set_nodelay(true)));
    tokio::spawn(async move { axum::serve(json, routes).await });
    std::io::Write::write_all(&mut std::io::stdout(), addresses.as_bytes())?;
    tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await?;
    Ok(())
}

async fn connect(address: &str, connections: u16) -> anyhow::Result<Channels> {
    Channels::connect(format!("http://{address}"), connections).await
}

fn client(channel: Channel) -> EchoClient<Channel> {
    EchoClient::new(channel).max_decoding_message_size(usize::MAX)
}

/// The running server with connections to it and to its relay.
#[derive(Debug)]
pub(crate) struct Echo {
    process: Process,
    channels: Channels,
    relay: Channels,
    json: String,
}

impl Echo {
    /// Starts this program as the server.
    pub(crate) async fn start(options: &SystemOptions) -> anyhow::Result<Self> {
        let mut command = Command::new(std::env::current_exe().context("find this program")?);
        // The same allocator setting as in Granary.
        let command = command.arg(SERVE).env("_RJEM_MALLOC_CONF", "dirty_decay_ms:1000,muzzy_decay_ms:0");
        let mut process = Process::start("echo", &options.directory, command)?;
        let read = |line: &str| <[_; 3]>::try_from(line.split(' ').map(str::to_owned).collect::<Vec<_>>()).ok();
        let [grpc, relay, json] = process.wait_for_line(read).await?;
        let (channels, relay) =
            (connect(&grpc, options.connections).await?, connect(&relay, options.connections).await?);
        Ok(Self { process, channels, relay, json })
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        vec![self.process.id()]
    }

    /// Measures calls of the given sizes. JSON calls determine their own sizes.
    pub(crate) async fn measure(&self, op: Op, sizes: Sizes, keys: u64, load: Load) -> anyhow::Result<Measurement> {
        let channels = match op {
            Op::Like(_) => &self.channels,
            Op::Relayed(_) => &self.relay,
            Op::Json { shape, records } => return http::measure(&self.json, shape, records, keys, load).await,
        };
        let payload = Bytes::from(vec![7; sizes.request]);
        let response_bytes = u32::try_from(sizes.response)?;
        let clients = channels.for_callers(load.in_flight).into_iter().map(client).collect();
        measure_calls(clients, load.duration, move |mut client, _| {
            let payload = payload.clone();
            async move {
                client.call(EchoRequest { payload, response_bytes }).await?;
                Ok(client)
            }
        })
        .await
    }
}
