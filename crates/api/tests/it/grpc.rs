//! The gRPC API with a real client over HTTP/2.

use std::time::Duration;

use granary_proto::v1;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use tokio::net::TcpListener;
use tonic::Code;
use tonic::transport::Channel;
use tower::make::Shared;

use crate::cluster::{Cluster, ReadFault, orders};

pub(crate) async fn serve(cluster: &Cluster) -> Channel {
    serve_on(cluster.api().await).await
}

async fn serve_on(api: crate::cluster::OpenApi) -> Channel {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it is bound");
    tokio::spawn(async move { axum::serve(listener, Shared::new(api)).await });
    let endpoint = Channel::from_shared(format!("http://{address}")).expect("a URI");
    endpoint.connect().await.expect("it listens")
}

pub(crate) fn text(name: &str, text: &str) -> v1::FeatureValue {
    let kind = v1::value::Kind::Text(text.into());
    v1::FeatureValue { name: name.into(), value: Some(v1::Value { kind: Some(kind) }) }
}

pub(crate) fn put(id: &str) -> v1::PutRecordRequest {
    let number = v1::Value { kind: Some(v1::value::Kind::Integral(7)) };
    let record = vec![
        text("id", id),
        text("at", "2024-01-01T00:00:00Z"),
        v1::FeatureValue { name: "items".into(), value: Some(number) },
    ];
    v1::PutRecordRequest { feature_group: "orders".into(), record, ..v1::PutRecordRequest::default() }
}

#[tokio::test]
async fn records_are_written_and_read() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    let group = client.create_feature_group(orders()).await.expect("created").into_inner();
    assert_eq!(group.name, "orders");
    let written = client.put_record(put("1")).await.expect("written").into_inner();
    assert!(written.became_online);
    let request = v1::GetRecordRequest {
        feature_group: "orders".into(),
        record_identifier: "1".into(),
        consistency: Some(v1::Consistency {
            level: v1::ConsistencyLevel::Session.into(),
            sessions: vec![written.session],
            max_staleness_ms: 0,
        }),
        ..v1::GetRecordRequest::default()
    };
    let got = client.get_record(request).await.expect("read").into_inner();
    assert!(got.found);
    assert_eq!(got.record, [text("id", "1"), text("at", "2024-01-01T00:00:00Z"), text("items", "7")]);

    let bad = v1::PutRecordRequest { record: vec![text("id", "3")], ..put("3") };
    let entries = vec![put("2"), bad, put("4")];
    let batch = client.batch_write_record(v1::BatchWriteRecordRequest { entries }).await.expect("answered");
    let errors = batch.into_inner().errors;
    assert_eq!((errors.len(), errors[0].entry, errors[0].code.as_str()), (1, 1, "invalid"));

    let identifiers = ["1", "2", "3", "4"].map(str::to_owned).to_vec();
    let keys =
        v1::RecordKeys { feature_group: "orders".into(), record_identifiers: identifiers, feature_names: vec![] };
    let batch = v1::BatchGetRecordRequest { keys: vec![keys], consistency: None };
    let batch = client.batch_get_record(batch).await.expect("answered").into_inner();
    let found: Vec<_> = batch.records.iter().map(|record| record.record_identifier.as_str()).collect();
    assert_eq!(found, ["1", "2", "4"]);
}

/// These responses are encoded field by field. The client decodes them as ordinary messages.
#[tokio::test]
async fn a_response_has_strings_lists_and_the_expiry_time() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    let mut group = orders();
    let tags =
        v1::Feature { name: "tags".into(), collection: v1::CollectionType::List.into(), ..group.features[4].clone() };
    group.features.push(tags);
    client.create_feature_group(group).await.expect("created");
    let texts = v1::TextList { texts: vec!["a".into(), String::new(), "é".repeat(100)] };
    let list = v1::Value { kind: Some(v1::value::Kind::List(texts)) };
    let record = vec![
        text("id", "1"),
        text("at", "9990-01-01T00:00:00Z"),
        text("total", "15.20"),
        text("items", "-7"),
        text("note", ""),
        v1::FeatureValue { name: "tags".into(), value: Some(list) },
    ];
    let ttl = Some(v1::Ttl { unit: v1::TtlUnit::Days.into(), value: 1 });
    client.put_record(v1::PutRecordRequest { record: record.clone(), ttl, ..put("1") }).await.expect("written");
    let expires_at = "9990-01-02T00:00:00Z".to_owned();

    let (feature_group, record_identifier) = ("orders".to_owned(), "1".to_owned());
    let request = v1::GetRecordRequest {
        feature_group: feature_group.clone(),
        record_identifier: record_identifier.clone(),
        ..v1::GetRecordRequest::default()
    };
    let got = client.get_record(request).await.expect("read").into_inner();
    assert_eq!(got, v1::GetRecordResponse { found: true, record: record.clone(), expires_at: expires_at.clone() });

    let keys = v1::RecordKeys {
        feature_group: feature_group.clone(),
        record_identifiers: vec![record_identifier.clone()],
        feature_names: vec![],
    };
    let batch = client.batch_get_record(v1::BatchGetRecordRequest { keys: vec![keys], consistency: None }).await;
    let wanted = v1::BatchRecord {
        feature_group: feature_group.clone(),
        record_identifier: record_identifier.clone(),
        record: record.clone(),
        expires_at: expires_at.clone(),
    };
    assert_eq!(batch.expect("read").into_inner().records, [wanted]);

    let scan = v1::ScanRecordsRequest { feature_group, ..v1::ScanRecordsRequest::default() };
    let mut pages = client.scan_records(scan).await.expect("begun").into_inner();
    let page = pages.message().await.expect("read").expect("a page");
    let wanted = v1::ScannedRecord { record_identifier, record, expires_at };
    assert_eq!((page.records, page.next_page_token.len()), (vec![wanted], 0));
}

#[tokio::test]
async fn groups_are_listed_in_pages_and_errors_are_statuses() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    for name in ["a", "b", "c"] {
        let request = v1::CreateFeatureGroupRequest { name: name.into(), ..orders() };
        client.create_feature_group(request).await.expect("created");
    }
    let mut names = Vec::new();
    let mut request = v1::ListFeatureGroupsRequest { limit: 2, ..v1::ListFeatureGroupsRequest::default() };
    loop {
        let page = client.list_feature_groups(request.clone()).await.expect("listed").into_inner();
        names.extend(page.feature_groups.into_iter().map(|group| group.name));
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    assert_eq!(names, ["a", "b", "c"]);
    let again = v1::CreateFeatureGroupRequest { name: "a".into(), ..orders() };
    assert_eq!(client.create_feature_group(again).await.expect_err("taken").code(), Code::AlreadyExists);
    client.delete_feature_group(v1::DeleteFeatureGroupRequest { name: "a".into() }).await.expect("deleted");
    let describe = v1::DescribeFeatureGroupRequest { name: "a".into() };
    assert_eq!(client.describe_feature_group(describe).await.expect_err("gone").code(), Code::NotFound);
}

pub(crate) fn selection(features: &[&str], keys: &str) -> v1::FeatureSelection {
    let feature_names = features.iter().map(|name| (*name).to_owned()).collect();
    v1::FeatureSelection { feature_group: "orders".into(), feature_names, keys: keys.into(), ..Default::default() }
}

pub(crate) fn keys(name: &str, record_identifiers: &[&str]) -> v1::EntityKeys {
    let record_identifiers = record_identifiers.iter().map(|id| (*id).to_owned()).collect();
    v1::EntityKeys { name: name.into(), record_identifiers }
}

#[tokio::test]
async fn features_are_returned_by_column() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    client.create_feature_group(orders()).await.expect("created");
    for id in ["1", "2"] {
        client.put_record(put(id)).await.expect("written");
    }
    let mut long_gone = put("3");
    long_gone.ttl = Some(v1::Ttl { unit: v1::TtlUnit::Seconds.into(), value: 1 });
    client.put_record(long_gone).await.expect("written");
    let noted = vec![text("id", "4"), text("at", "2024-01-01T00:00:00.5Z"), text("note", "é!"), text("total", "1.50")];
    client.put_record(v1::PutRecordRequest { record: noted, ..put("4") }).await.expect("written");

    let all = ["note", "items", "at", "total", "id"];
    let request = v1::GetFeaturesRequest {
        keys: vec![keys("a", &["4", "nobody", "1", "3", &"x".repeat(3_000)]), keys("b", &["2"])],
        selections: vec![selection(&["note", "items", "total"], "a"), selection(&[], "b"), selection(&all, "b")],
        ..v1::GetFeaturesRequest::default()
    };
    let answer = client.get_features(request).await.expect("read").into_inner();
    let [first, second, third] = answer.selections.as_slice() else { panic!("three selections") };
    let statuses: Vec<_> = first.statuses().collect();
    use v1::EntityStatus::{Expired, Failed, Found, NotFound};
    assert_eq!(statuses, [Found, NotFound, Found, Expired, Failed]);
    assert_eq!(first.event_seconds, [1_704_067_200, 0, 1_704_067_200, 1_704_067_200, 0]);
    assert_eq!(first.event_nanos, [500_000_000, 0, 0, 0, 0]);
    let failure = &first.failures[0];
    assert_eq!((first.failures.len(), failure.entity, failure.code.as_str()), (1, 4, "invalid"));
    let names: Vec<_> = first.columns.iter().map(|column| column.name.as_str()).collect();
    assert_eq!(names, ["note", "items", "total"]);
    let texts = v1::Texts { data: "é!".into(), lengths: vec![3, 0, 0, 0, 0] };
    let wanted = [
        (vec![0b1], v1::feature_column::Values::Texts(texts)),
        (vec![0b100], v1::feature_column::Values::Integers(v1::Integers { values: vec![0, 0, 7, 0, 0] })),
        (vec![0b1], v1::feature_column::Values::Doubles(v1::Doubles { values: vec![1.5, 0.0, 0.0, 0.0, 0.0] })),
    ];
    for (column, (present, values)) in first.columns.iter().zip(wanted) {
        assert_eq!((&column.present[..], column.values.as_ref()), (&present[..], Some(&values)), "{}", column.name);
    }
    let names: Vec<_> = second.columns.iter().map(|column| column.name.as_str()).collect();
    assert_eq!(names, ["at", "total", "items", "note"]);
    assert!(second.columns[0].present.is_empty() && second.event_nanos.is_empty(), "all there, all whole seconds");
    let names: Vec<_> = third.columns.iter().map(|column| column.name.as_str()).collect();
    assert_eq!(names, all);
    assert!(second.columns.iter().all(|column| third.columns.contains(column)), "the same as if none were named");
}

fn column(name: &str, values: v1::feature_column::Values) -> v1::FeatureColumn {
    v1::FeatureColumn { name: name.into(), values: Some(values), ..v1::FeatureColumn::default() }
}

fn texts(texts: &[&str]) -> v1::feature_column::Values {
    let lengths = texts.iter().map(|text| text.len() as u32).collect();
    v1::feature_column::Values::Texts(v1::Texts { data: texts.concat(), lengths })
}

fn integers(values: Vec<i64>) -> v1::feature_column::Values {
    v1::feature_column::Values::Integers(v1::Integers { values })
}

/// A column that needs no bytes, however long it is.
fn no_values(rows: usize) -> arrow::array::ArrayRef {
    std::sync::Arc::new(arrow::array::NullArray::new(rows))
}

#[tokio::test]
async fn records_are_put_by_column() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    client.create_feature_group(orders()).await.expect("created");
    let at = "2024-01-01T00:00:00Z";
    let items = v1::FeatureColumn { present: vec![0b101].into(), ..column("items", integers(vec![1, 0, 3])) };
    let columns = vec![items, column("id", texts(&["1", "2", "3"])), column("at", texts(&[at, at, "never"]))];
    let request = v1::PutRecordsRequest { feature_group: "orders".into(), columns, ..Default::default() };
    let answer = client.put_records(request.clone()).await.expect("written").into_inner();
    let [refused] = &answer.errors[..] else { panic!("one error: {:?}", answer.errors) };
    assert_eq!((refused.entry, refused.code.as_str()), (2, "invalid"));
    assert!(refused.message.contains("never") && !answer.session.is_empty(), "{refused:?}");

    let read = v1::GetFeaturesRequest {
        keys: vec![keys("", &["1", "2", "3"])],
        selections: vec![selection(&["items"], "")],
        ..v1::GetFeaturesRequest::default()
    };
    let read = client.get_features(read).await.expect("read").into_inner();
    use v1::EntityStatus::{Found, NotFound};
    assert_eq!(read.selections[0].statuses().collect::<Vec<_>>(), [Found, Found, NotFound]);
    assert_eq!(read.selections[0].columns[0].values, Some(integers(vec![1, 0, 0])));
    assert_eq!(read.selections[0].columns[0].present[..], [0b001]);

    let none = arrow::array::RecordBatch::try_from_iter([("note", no_values(1 << 40))]).expect("a batch");
    let mut stream = arrow::ipc::writer::StreamWriter::try_new(Vec::new(), &none.schema()).expect("a stream");
    stream.write(&none).expect("written");
    let endless = stream.into_inner().expect("a stream");

    let with = |change: &dyn Fn(&mut v1::PutRecordsRequest)| {
        let mut request = request.clone();
        change(&mut request);
        request
    };
    let wrongs = [
        (with(&|put| put.feature_group = "nobody".into()), Code::NotFound, "nobody"),
        (with(&|put| put.columns.clear()), Code::InvalidArgument, "1 to 1000"),
        (with(&|put| put.arrow = vec![1].into()), Code::InvalidArgument, "not both"),
        (
            with(&|put| (put.columns, put.arrow) = (vec![], endless.clone().into())),
            Code::InvalidArgument,
            "got 1099511627776",
        ),
        (with(&|put| put.columns[0].name = "no".into()), Code::InvalidArgument, "\"no\""),
        (with(&|put| put.columns[0].present = vec![1, 1].into()), Code::InvalidArgument, "\"items\""),
        (with(&|put| put.columns[0].values = None), Code::InvalidArgument, "\"items\""),
        (with(&|put| put.columns[0].values = Some(integers(vec![1]))), Code::InvalidArgument, "records"),
        (with(&|put| put.write_id = vec![1].into()), Code::InvalidArgument, "write id"),
        (with(&|put| put.target_stores = vec![7]), Code::InvalidArgument, "target store"),
    ];
    for (request, code, word) in wrongs {
        let refused = client.put_records(request).await.expect_err(word);
        assert_eq!(refused.code(), code, "{refused}");
        assert!(refused.message().contains(word), "{refused}");
    }
}

#[tokio::test]
async fn an_unavailable_shard_does_not_fail_reads_of_other_shards() {
    let cluster = Cluster::with_shards(2).await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    client.create_feature_group(orders()).await.expect("created");
    let ids: Vec<String> = (0..16).map(|id| id.to_string()).collect();
    let mut shards = Vec::new();
    for id in &ids {
        shards.push(client.put_record(put(id)).await.expect("written").into_inner().shard);
    }
    let away = shards[0];
    cluster.fault_reads(Some(ReadFault::HangShard(away)));
    let mut request = tonic::Request::new(v1::GetFeaturesRequest {
        keys: vec![v1::EntityKeys { name: String::new(), record_identifiers: ids }],
        selections: vec![selection(&["items"], "")],
        ..v1::GetFeaturesRequest::default()
    });
    request.set_timeout(Duration::from_secs(3));
    let answer = client.get_features(request).await.expect("an answer in time").into_inner();
    let read = &answer.selections[0];
    let status_of = |shard: &u32| if *shard == away { v1::EntityStatus::Failed } else { v1::EntityStatus::Found };
    assert_eq!(read.statuses().collect::<Vec<_>>(), shards.iter().map(status_of).collect::<Vec<_>>());
    assert!(shards.iter().any(|shard| *shard != away), "both have some");
    assert!(read.failures.iter().all(|failure| failure.code == "unavailable"), "{:?}", read.failures);
}

#[tokio::test]
async fn a_read_returns_the_session_of_the_state_it_saw() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    client.create_feature_group(orders()).await.expect("created");
    let written = client.put_record(put("1")).await.expect("written").into_inner();
    let request = v1::GetFeaturesRequest {
        keys: vec![keys("", &["1"])],
        selections: vec![selection(&[], "")],
        ..v1::GetFeaturesRequest::default()
    };
    let read = client.get_features(request).await.expect("read").into_inner();
    assert_eq!(read.session, written.session, "the shard was as far as the write");
}

#[tokio::test]
async fn an_invalid_read_of_features_fails_as_a_whole() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    client.create_feature_group(orders()).await.expect("created");
    let of = |keys: Vec<v1::EntityKeys>, selections: Vec<v1::FeatureSelection>| v1::GetFeaturesRequest {
        keys,
        selections,
        ..v1::GetFeaturesRequest::default()
    };
    let unknown = v1::FeatureSelection { feature_group: "nobody".into(), ..selection(&[], "a") };
    let wrongs = [
        (of(vec![], vec![]), Code::InvalidArgument, "1 to 10000"),
        (of(vec![keys("a", &[])], vec![selection(&[], "a")]), Code::InvalidArgument, "1 to 10000"),
        (of(vec![keys("a", &["1"])], vec![selection(&["no"], "a")]), Code::InvalidArgument, "\"no\""),
        (of(vec![keys("a", &["1"])], vec![selection(&["note", "note"], "a")]), Code::InvalidArgument, "twice"),
        (of(vec![keys("a", &["1"])], vec![selection(&[], "c")]), Code::InvalidArgument, "\"c\""),
        (of(vec![keys("a", &["1"]), keys("a", &["2"])], vec![selection(&[], "a")]), Code::InvalidArgument, "\"a\""),
        (of(vec![keys("a", &["1"]), keys("b", &["2"])], vec![selection(&[], "")]), Code::InvalidArgument, "orders"),
        (of(vec![keys("a", &["1"])], vec![unknown]), Code::NotFound, "nobody"),
    ];
    for (request, code, word) in wrongs {
        let refused = client.get_features(request).await.expect_err(word);
        assert_eq!(refused.code(), code, "{refused}");
        assert!(refused.message().contains(word), "{refused}");
    }
    let many: Vec<String> = (0..10_001).map(|n| n.to_string()).collect();
    let many = v1::EntityKeys { name: String::new(), record_identifiers: many };
    let refused = client.get_features(of(vec![many], vec![selection(&[], "")])).await.expect_err("too many");
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
}

fn status_of(refused: Result<tonic::Response<impl Sized>, tonic::Status>) -> (Code, String) {
    let status = refused.map(|_| ()).expect_err("refused");
    (status.code(), status.message().to_owned())
}

#[tokio::test]
async fn an_unknown_group_error_names_the_existing_groups() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    client.create_feature_group(orders()).await.expect("created");
    let group = || "ordres".to_owned();
    let told = "feature group \"ordres\" does not exist; those that exist: \"orders\"";
    let expected = (Code::NotFound, told.to_owned());
    assert_eq!(
        status_of(client.put_record(v1::PutRecordRequest { feature_group: group(), ..put("1") }).await),
        expected
    );
    let get = v1::GetRecordRequest { feature_group: group(), record_identifier: "1".into(), ..Default::default() };
    assert_eq!(status_of(client.get_record(get).await), expected);
    let describe = v1::DescribeFeatureGroupRequest { name: group() };
    assert_eq!(status_of(client.describe_feature_group(describe).await), expected);
    // The meta group returns the next two errors.
    let delete = v1::DeleteFeatureGroupRequest { name: group() };
    assert_eq!(status_of(client.delete_feature_group(delete).await), expected);
    let update =
        v1::UpdateTagsRequest { feature_group: group(), set: [("a".into(), "b".into())].into(), remove: vec![] };
    assert_eq!(status_of(client.update_tags(update).await), expected);
    let again = status_of(client.create_feature_group(orders()).await);
    assert_eq!(again, (Code::AlreadyExists, "feature group \"orders\" exists already: choose another name".to_owned()));
    let unknown = v1::PutRecordRequest { record: vec![text("id", "1"), text("itmes", "1")], ..put("1") };
    let (code, message) = status_of(client.put_record(unknown).await);
    assert!(code == Code::InvalidArgument && message.contains("\"items\""), "{message}");
}

#[tokio::test]
async fn a_superseded_write_returns_the_newer_event_time() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    client.create_feature_group(orders()).await.expect("created");
    let far = "2113-01-31T08:30:00Z";
    let at = |id: &str, at: &str| v1::PutRecordRequest { record: vec![text("id", id), text("at", at)], ..put(id) };
    let written = client.put_record(at("1", far)).await.expect("written").into_inner();
    assert_eq!((written.became_online, written.newer_event_time.as_str()), (true, ""));
    for _ in 0..2 {
        let written = client.put_record(put("1")).await.expect("written").into_inner();
        assert_eq!((written.became_online, written.newer_event_time.as_str()), (false, far));
    }
    let entries = vec![put("2"), v1::PutRecordRequest::default(), put("1")];
    let batch = client.batch_write_record(v1::BatchWriteRecordRequest { entries }).await.expect("written");
    let batch = batch.into_inner();
    let superseded = [v1::SupersededWrite { number: 2, newer_event_time: far.to_owned() }];
    assert_eq!((batch.errors.len(), &batch.superseded[..]), (1, &superseded[..]));
    // A hard deletion with the returned event time makes room for older ones.
    let forget = v1::DeleteRecordRequest {
        feature_group: "orders".into(),
        record_identifier: "1".into(),
        event_time: batch.superseded[0].newer_event_time.clone(),
        mode: v1::DeletionMode::Hard.into(),
        ..Default::default()
    };
    client.delete_record(forget).await.expect("forgotten");
    assert!(client.put_record(put("1")).await.expect("written").into_inner().became_online);
}

#[tokio::test]
async fn every_write_refuses_event_times_beyond_the_horizon() {
    let cluster = Cluster::start().await;
    let router = cluster.router(granary_router::Settings::default(), &prometheus::Registry::new());
    let mut client = FeatureStoreClient::new(serve_on(cluster.api_over(router).await).await);
    let tags = [("granary_horizon".to_owned(), "10years".to_owned())].into();
    client.create_feature_group(v1::CreateFeatureGroupRequest { tags, ..orders() }).await.expect("created");
    let year = chrono::Datelike::year(&chrono::DateTime::<chrono::Utc>::from(std::time::SystemTime::now()));
    let (near, far) = (format!("{}-01-01T00:00:00Z", year + 9), format!("{}-01-01T00:00:00Z", year + 12));
    let record = |at: &str| vec![text("id", "1"), text("at", at)];
    let put = |at: &str| v1::PutRecordRequest { record: record(at), ..put("1") };
    let check = |(code, message): (Code, String)| {
        assert!(
            code == Code::InvalidArgument && message.contains(&far) && message.contains("too far in the future"),
            "{message}"
        );
    };
    client.put_record(put(&near)).await.expect("nine years are taken");
    check(status_of(client.put_record(put(&far)).await));
    let update = v1::UpdateRecordRequest {
        feature_group: "orders".into(),
        record_identifier: "1".into(),
        features: vec![text("at", &far)],
        ..Default::default()
    };
    check(status_of(client.update_record(update).await));
    let delete = |mode: v1::DeletionMode| v1::DeleteRecordRequest {
        feature_group: "orders".into(),
        record_identifier: "1".into(),
        event_time: far.clone(),
        mode: mode.into(),
        ..Default::default()
    };
    check(status_of(client.delete_record(delete(v1::DeletionMode::Soft)).await));
    let entries = v1::BatchWriteRecordRequest { entries: vec![put(&far), put(&near)] };
    let errors = client.batch_write_record(entries).await.expect("one is written").into_inner().errors;
    assert_eq!((errors.len(), errors[0].entry, errors[0].code.as_str()), (1, 0, "invalid"));
    let columns = vec![column("id", texts(&["1", "2"])), column("at", texts(&[&far, &near]))];
    let records = v1::PutRecordsRequest { feature_group: "orders".into(), columns, ..Default::default() };
    let errors = client.put_records(records).await.expect("one is written").into_inner().errors;
    assert_eq!((errors.len(), errors[0].entry), (1, 0));
    let items = vec![
        v1::IngestItem { number: 1, write: Some(v1::ingest_item::Write::Put(put(&far))), ..Default::default() },
        v1::IngestItem {
            number: 2,
            write: Some(v1::ingest_item::Write::Delete(delete(v1::DeletionMode::Soft))),
            ..Default::default()
        },
    ];
    let stream = tokio_stream::once(v1::IngestRequest { items });
    let mut answers = client.ingest(stream).await.expect("begun").into_inner();
    let mut refused = Vec::new();
    while let Some(answer) = answers.message().await.expect("whole") {
        refused.extend(answer.refused.into_iter().map(|refused| refused.number));
    }
    refused.sort_unstable();
    assert_eq!(refused, [1, 2]);
    check(status_of(client.delete_record(delete(v1::DeletionMode::Hard)).await));
}

#[tokio::test]
async fn a_router_without_the_clients_schema_must_not_write_a_reused_name_to_the_dropped_feature() {
    use v1::update_feature_group_request::Change;
    let cluster = Cluster::start().await;
    let mut current = FeatureStoreClient::new(serve(&cluster).await);
    let online_only = v1::CreateFeatureGroupRequest { offline: None, ..orders() };
    current.create_feature_group(online_only).await.expect("created");
    let (catalog, router) = cluster.delayed_router();
    let mut behind = FeatureStoreClient::new(serve_on(cluster.api_over(router).await).await);
    let items = orders().features.into_iter().filter(|feature| feature.name == "items").collect();
    let drop_items = Change::Drops(v1::FeatureDrops { names: vec!["items".into()] });
    let mut version = 0;
    for change in [drop_items, Change::Additions(v1::FeatureAdditions { features: items })] {
        let update = v1::UpdateFeatureGroupRequest { name: "orders".into(), change: Some(change) };
        version = current.update_feature_group(update).await.expect("changed").into_inner().schema_version;
    }
    let put_by_new_schema = || {
        let mut request = tonic::Request::new(put("1"));
        request.metadata_mut().insert("granary-schema", format!("orders@{version}").parse().expect("ASCII"));
        request
    };

    let refused = behind.put_record(put_by_new_schema()).await.expect_err("the router does not get the catalog");
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
    catalog.send_replace(cluster.view());
    behind.put_record(put_by_new_schema()).await.expect("written");
    let get =
        v1::GetRecordRequest { feature_group: "orders".into(), record_identifier: "1".into(), ..Default::default() };
    let record = current.get_record(get).await.expect("read").into_inner().record;
    assert!(record.contains(&text("items", "7")), "{record:?}");
}
