//! Streams of writes through a router, with connections that are cut.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures::{TryStreamExt, stream};
use granary_client::{Delete, Ingest, Outcomes, Put, PutColumn, Records, Texts, Write};
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use granary_proto::v1::{self, ingest_item};
use granary_router::{IngestItem, IngestWrite, PutRecordsCommand};
use granary_types::ErrorKind;
use granary_types::record::RawValue;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::broadcast;
use tonic::Code;
use tower::make::Shared;

use crate::cluster::{Cluster, WriteFault};
use crate::routing::{get, with_orders};

async fn serve(cluster: &Cluster) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let api = cluster.api().await;
    tokio::spawn(async move { axum::serve(listener, Shared::new(api)).await });
    address
}

/// A proxy of `server` that closes its connections when a message is sent to the second value.
async fn cuttable(server: SocketAddr) -> (SocketAddr, broadcast::Sender<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    let (cuts, _) = broadcast::channel(1);
    let told = cuts.clone();
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            let mut cut = told.subscribe();
            tokio::spawn(async move {
                let mut far = TcpStream::connect(server).await.expect("it listens");
                tokio::select! {
                    _ = copy_bidirectional(&mut near, &mut far) => {}
                    _ = cut.recv() => {}
                }
            });
        }
    });
    (address, cuts)
}

fn order(id: u64, total: u64) -> Put {
    let total = i64::try_from(total).expect("small");
    Put::new("orders").value("id", id.to_string()).value("at", "2024-01-01T00:00:00Z").value("items", total)
}

/// The same as an [`order`] for each.
fn orders(ids: impl Iterator<Item = u64> + Clone, id_of: impl Fn(u64) -> u64) -> Vec<PutColumn> {
    vec![
        PutColumn::new("id", ids.clone().map(|number| id_of(number).to_string()).collect::<Texts>()),
        PutColumn::new("at", ids.clone().map(|_| "2024-01-01T00:00:00Z").collect::<Texts>()),
        PutColumn::new("items", ids.map(u64::cast_signed).collect::<Vec<_>>()),
    ]
}

/// Adds the numbers of writes that have an outcome. None may have two.
fn add(numbers: &mut BTreeSet<u64>, outcomes: &Outcomes) {
    assert_eq!(outcomes.refused, []);
    for number in outcomes.written.iter().cloned().flatten() {
        assert!(numbers.insert(number), "{number} has two outcomes");
    }
}

const WRITES: u64 = 20_000;

#[tokio::test]
async fn a_cut_connection_neither_loses_nor_duplicates_writes() {
    write_through_cuts((0..WRITES).map(|number| order(number % 100, number).into())).await;
}

#[tokio::test]
async fn a_cut_connection_repeats_only_the_records_without_an_outcome() {
    let records = |first| Records::new("orders", orders(first..first + 400, |number| number % 100)).into();
    write_through_cuts((0..WRITES).step_by(400).map(records)).await;
}

async fn write_through_cuts(writes: impl Iterator<Item = Write> + Send) {
    let (cluster, router) = with_orders(granary_router::Settings::default()).await;
    let (address, cuts) = cuttable(serve(&cluster).await).await;
    let mut outcomes = Ingest::through(&address.to_string()).expect("an address").run(stream::iter(writes));
    let (mut numbers, mut next_cut) = (BTreeSet::new(), 100);
    while let Some(some) = outcomes.try_next().await.expect("it begins anew") {
        add(&mut numbers, &some);
        if numbers.len() > next_cut {
            next_cut += 6_000;
            cuts.send(()).expect("it is connected");
        }
    }
    assert!(numbers.into_iter().eq(0..WRITES));
    assert_eq!(cluster.accepted() as u64, WRITES, "each write once, by its id");
    // All writes of a record have the same event time, so the last one must win.
    for id in 0..100_u64 {
        let found = router.get(get(&id.to_string())).await.expect("read").expect("it was put");
        assert_eq!(found.get("items").map(RawValue::from), Some(RawValue::Text((WRITES - 100 + id).to_string())));
    }
}

#[tokio::test]
async fn writes_of_a_record_keep_their_order_when_the_first_is_retried() {
    let (cluster, router) = with_orders(granary_router::Settings::default()).await;
    // All nodes say that they do not lead, then a response is lost.
    cluster.script([
        WriteFault::NotLeader(0),
        WriteFault::NotLeader(0),
        WriteFault::NotLeader(0),
        WriteFault::LoseResponse,
    ]);
    let forget: Write = Delete::new("orders", "1", "2024-01-01T00:00:00Z").hard().into();
    let older = Put::new("orders").value("id", "1").value("at", "2020-01-01T00:00:00Z").value("items", 7);
    let writes = [order(1, 1).into(), order(1, 2).into(), forget, older.into()];
    let ingest = Ingest::through(&serve(&cluster).await.to_string()).expect("an address");
    let mut numbers = BTreeSet::new();
    let outcomes: Vec<Outcomes> = ingest.run(stream::iter(writes)).try_collect().await.expect("written");
    outcomes.iter().for_each(|some| add(&mut numbers, some));
    assert!(numbers.into_iter().eq(0..4));
    let sent: Vec<_> = cluster.writes().iter().flat_map(|request| request.writes.clone()).collect();
    let mut kinds: Vec<_> = sent.iter().map(|write| (write.event_seconds, &write.kind)).collect();
    kinds.dedup();
    assert_eq!(kinds.len(), 3, "puts, then the delete, then the older put: {kinds:?}");
    let found = router.get(get("1")).await.expect("read").expect("it was put");
    assert_eq!(found.get("items").map(|value| value.text()), Some("7".to_owned()));
}

#[tokio::test]
async fn invalid_items_are_refused_separately_and_invalid_numbers_end_the_stream() {
    let (cluster, _) = with_orders(granary_router::Settings::default()).await;
    let address = serve(&cluster).await.to_string();
    let writes = [order(1, 1), Put::new("orders").value("id", "2"), Put::new("nowhere"), order(3, 1)];
    let run = Ingest::through(&address).expect("an address").run(stream::iter(writes));
    let outcomes: Vec<Outcomes> = run.try_collect().await.expect("the stream goes on");
    let mut refused: Vec<_> = outcomes.iter().flat_map(|some| &some.refused).map(|(n, why)| (*n, why.kind)).collect();
    refused.sort_by_key(|(number, _)| *number);
    assert_eq!(refused, [(1, ErrorKind::Invalid), (2, ErrorKind::NotFound)]);
    assert_eq!(outcomes.iter().map(Outcomes::written_count).sum::<u64>(), 2);

    let mut client = FeatureStoreClient::connect(format!("http://{address}")).await.expect("it listens");
    let item = |number| v1::IngestItem { number, write: None, ..Default::default() };
    let request = v1::IngestRequest { items: vec![item(5), item(5)] };
    let mut answers = client.ingest(stream::iter([request])).await.expect("begun").into_inner();
    let ended = async {
        while answers.message().await?.is_some() {}
        Ok::<(), tonic::Status>(())
    };
    assert_eq!(ended.await.expect_err("5 twice").code(), Code::InvalidArgument);
    let write = ingest_item::Write::Put(v1::PutRecordRequest::default());
    let request = v1::IngestRequest {
        items: vec![v1::IngestItem { number: 0, write: Some(write), ..Default::default() }, item(1)],
    };
    let mut answers = client.ingest(stream::iter([request])).await.expect("begun").into_inner();
    let mut refused = Vec::new();
    while let Some(answer) = answers.message().await.expect("the stream ends well") {
        refused.extend(answer.refused.into_iter().map(|refusal| (refusal.number, refusal.code)));
    }
    refused.sort();
    assert_eq!(refused, [(0, "not_found".to_owned()), (1, "invalid".to_owned())]);
}

#[tokio::test]
async fn each_of_many_records_has_its_own_number_and_outcome() {
    let (cluster, router) = with_orders(granary_router::Settings::default()).await;
    let ingest = Ingest::through(&serve(&cluster).await.to_string()).expect("an address");
    let mut without_id = orders(1..4, |id| id);
    without_id[0] = without_id[0].clone().present([true, false, true]);
    let records = |group, columns| Write::from(Records::new(group, columns));
    let writes = [
        order(0, 0).into(),
        records("orders", without_id),
        records("orders", Vec::new()),
        records("nowhere", orders(4..6, |id| id)),
        Delete::new("orders", "3", "2024-01-01T00:00:00Z").into(),
    ];
    let outcomes: Vec<Outcomes> = ingest.clone().run(stream::iter(writes)).try_collect().await.expect("it goes on");
    let written: BTreeSet<_> = outcomes.iter().flat_map(|some| some.written.iter().cloned().flatten()).collect();
    assert_eq!(Vec::from_iter(written), [0, 1, 3, 6]);
    let mut refused: Vec<_> = outcomes.iter().flat_map(|some| &some.refused).map(|(n, why)| (*n, why.kind)).collect();
    refused.sort_by_key(|(number, _)| *number);
    assert_eq!(refused, [(2, ErrorKind::Invalid), (4, ErrorKind::NotFound), (5, ErrorKind::NotFound)]);
    assert!(router.get(get("1")).await.expect("read").is_some());
    assert_eq!(router.get(get("3")).await.expect("read"), None, "the delete came after the records");

    let too_many = ingest.run(stream::iter([records("orders", orders(0..1_001, |id| id))]));
    let error = too_many.try_collect::<Vec<_>>().await.expect_err("more than a batch");
    assert!(error.message.contains("a batch has 1 to 1000 entries"), "{error}");
}

#[tokio::test]
async fn a_skipped_record_that_the_item_does_not_have_ends_the_stream() {
    let (cluster, router) = with_orders(granary_router::Settings::default()).await;
    let records =
        PutRecordsCommand { group: "orders".to_owned(), columns: orders(0..3, |id| id), ..Default::default() };
    let item = IngestItem { number: 7, write: Ok(IngestWrite::Records { records: records.into(), skipped: vec![3] }) };
    let error = router.ingest(stream::iter([Ok(item)])).try_collect::<Vec<_>>().await.expect_err("no such index");
    assert!(error.message.starts_with("item 7: it has 3 records"), "{error}");
    assert_eq!(cluster.accepted(), 0);
}
