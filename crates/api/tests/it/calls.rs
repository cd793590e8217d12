//! The public stream and its client. `tests/e2e/access/test_calls.py` has policies, quotas and a router that stops.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use futures::{StreamExt, stream};
use granary_api::grpc::Closing;
use granary_proto::v1::call::Method;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::{CALL_LEN_MAX, v1};
use granary_router::Settings;
use granary_runtime::Runtime;
use granary_stream_client::StreamClient;
use granary_transport::{Credentials, GrpcChannel};
use granary_types::ErrorKind;
use parking_lot::Mutex;
use prometheus::Registry;
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tower::ServiceExt;
use tower::make::Shared;

use crate::cluster::{Cluster, ReadFault, WriteFault, any_event_time, orders};
use crate::grpc::{put, text};

const PATIENCE: Duration = Duration::from_secs(60);

struct Served {
    cluster: Cluster,
    address: String,
    /// That of the newest request.
    closing: Arc<Mutex<Closing>>,
}

impl Served {
    async fn start() -> Self {
        Self::with(Cluster::start().await, any_event_time()).await
    }

    async fn with(cluster: Cluster, settings: Settings) -> Self {
        let (router, closing) = (cluster.router(settings, &Registry::new()), Arc::<Mutex<Closing>>::default());
        let newest = Arc::clone(&closing);
        let api = cluster.api_over(router).await.map_request(move |mut request: axum::extract::Request| {
            let closing = Closing::default();
            request.extensions_mut().insert(closing.clone());
            *newest.lock() = closing;
            request
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound").to_string();
        tokio::spawn(async move { axum::serve(listener, Shared::new(api)).await });
        FeatureStoreClient::new(channel(&address)).create_feature_group(orders()).await.expect("created");
        Self { cluster, address, closing }
    }
}

fn channel(address: &str) -> GrpcChannel {
    Credentials::default().channel(address, |endpoint| endpoint).expect("an address")
}

fn client(address: &str, timeout: Duration) -> StreamClient {
    StreamClient::new(&Runtime::system(), channel(address), timeout)
}

fn get(id: &str) -> v1::GetRecordRequest {
    v1::GetRecordRequest { feature_group: "orders".into(), record_identifier: id.into(), ..Default::default() }
}

#[tokio::test]
async fn more_calls_than_a_stream_has_room_for_each_get_their_own_reply() {
    let served = Served::start().await;
    let client = client(&served.address, PATIENCE);
    let ids: Vec<_> = (0..3_000).map(|id| id.to_string()).collect();
    try_join_all(ids.iter().map(async |id| client.put_record(&put(id)).await)).await.expect("written");
    let records = try_join_all(ids.iter().map(async |id| client.get_record(&get(id)).await)).await.expect("read");
    assert!(ids.iter().zip(records).all(|(id, read)| read.record[0] == text("id", id)));
    assert_eq!(served.cluster.accepted(), ids.len());
}

#[tokio::test]
async fn streams_wait_for_a_full_router_and_are_not_refused() {
    let settings = Settings { requests_in_flight_max: 128, overload_latency: PATIENCE, ..any_event_time() };
    let served = Served::with(Cluster::with_shards(12).await, settings).await;
    let clients = [(); 4].map(|()| client(&served.address, PATIENCE));
    let puts = (0..2_000).map(async |id: usize| clients[id % 4].put_record(&put(&id.to_string())).await);
    try_join_all(puts).await.expect("written");
}

#[tokio::test]
async fn a_call_that_hangs_has_its_own_deadline_and_delays_no_other() {
    let served = Served::start().await;
    served.cluster.script([WriteFault::Hang]);
    let call = |id, method: Method, request: Vec<u8>, timeout_ms| v1::Call {
        id,
        method: method.into(),
        request: request.into(),
        timeout_ms,
    };
    let calls = vec![
        call(1, Method::PutRecord, put("1").encode_to_vec(), 1_500),
        call(2, Method::Unspecified, Vec::new(), 0),
        call(3, Method::GetRecord, vec![0xff], 0),
    ];
    let mut client = FeatureStoreClient::new(channel(&served.address));
    let responses = client.calls(stream::iter([v1::CallsRequest { calls }])).await.expect("a stream").into_inner();
    let responses: Vec<_> = responses.map(|response| response.expect("a response")).collect().await;
    let replies: Vec<_> =
        responses.iter().flat_map(|it| &it.replies).map(|it| (it.id, it.error_code.as_str())).collect();
    assert_eq!(replies, [(2, "invalid"), (3, "invalid"), (1, "unknown")]);
    let message = &responses.iter().flat_map(|it| &it.replies).last().expect("a reply").error_message;
    assert!(message.contains("did not respond in time"), "{message}");
    assert!(responses.last().is_some_and(|it| it.is_last));
}

#[tokio::test]
async fn no_write_is_lost_or_repeated_while_streams_are_drained() {
    let served = Served::start().await;
    let client = client(&served.address, PATIENCE);
    let write = async |writer: usize| {
        for number in 0..20 {
            client.put_record(&put(&format!("{writer}-{number}"))).await.expect("written");
            if writer == 0 {
                served.closing.lock().begin();
            }
        }
    };
    join_all((0..50).map(write)).await;
    // Without an id of the caller, a repeated write would count twice.
    assert_eq!(served.cluster.accepted(), 50 * 20);
}

#[tokio::test]
async fn a_failure_says_whether_the_call_may_have_been_applied() {
    let served = Served::start().await;
    let proxy = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let client = client(&proxy.local_addr().expect("it is bound").to_string(), PATIENCE);
    let huge = v1::PutRecordRequest { write_id: vec![0; CALL_LEN_MAX].into(), ..put("1") };
    assert_eq!(client.put_record(&huge).await.expect_err("too large").kind, ErrorKind::Invalid);

    served.cluster.fault_reads(Some(ReadFault::HangShard(1)));
    let cut_during_the_read = async {
        let (mut from, _) = proxy.accept().await.expect("a connection");
        let mut to = TcpStream::connect(&served.address).await.expect("it listens");
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut from, &mut to) => {}
            () = served.cluster.wait_until_reads(1) => {}
        }
        drop(proxy);
    };
    let request = get("1");
    let (read, ()) = tokio::join!(client.get_record(&request), cut_during_the_read);
    assert_eq!(read.expect_err("the connection is cut").kind, ErrorKind::Unknown);
    assert_eq!(client.get_record(&request).await.expect_err("nobody listens").kind, ErrorKind::Unavailable);
}
