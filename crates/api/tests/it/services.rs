//! Feature services over gRPC, reads by them, and reads in Arrow format.

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::datatypes::{DataType, Float64Type, Int8Type, Int64Type, TimeUnit, TimestampMicrosecondType};
use arrow::ipc::reader::StreamReader;
use granary_proto::v1;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::cluster::{Cluster, orders};
use crate::grpc::{keys, put, selection, serve, text};

/// `orders` and `users`, with the same features, and records `1` and `2` in `orders`.
async fn two_groups(cluster: &Cluster) -> FeatureStoreClient<Channel> {
    let mut client = FeatureStoreClient::new(serve(cluster).await);
    for name in ["orders", "users"] {
        client.create_feature_group(v1::CreateFeatureGroupRequest { name: name.into(), ..orders() }).await.expect(name);
    }
    for id in ["1", "2"] {
        client.put_record(put(id)).await.expect("written");
    }
    client
}

fn create(selections: Vec<v1::FeatureSelection>) -> v1::CreateFeatureServiceRequest {
    v1::CreateFeatureServiceRequest { name: "rank".into(), selections, description: String::new() }
}

fn read(version: u32, keys: Vec<v1::EntityKeys>) -> v1::GetFeaturesRequest {
    let feature_service = "rank".into();
    v1::GetFeaturesRequest { keys, feature_service, feature_service_version: version, ..Default::default() }
}

fn names(read: &v1::FeatureColumns) -> Vec<&str> {
    read.columns.iter().map(|column| column.name.as_str()).collect()
}

#[tokio::test]
async fn features_are_read_by_service_name_and_version() {
    let cluster = Cluster::start().await;
    let mut client = two_groups(&cluster).await;
    client.create_feature_service(create(vec![selection(&["items", "note"], "")])).await.expect("created");
    let users = v1::FeatureSelection { feature_group: "users".into(), ..selection(&["total"], "user") };
    let selections = vec![selection(&["items"], ""), users];
    let update = v1::UpdateFeatureServiceRequest { name: "rank".into(), selections, description: None };
    let updated = client.update_feature_service(update).await.expect("updated").into_inner();
    assert_eq!((updated.version, updated.versions), (2, vec![1, 2]));

    // The list has the name of the record identifier feature, or is the only one and has no name.
    for list in ["id", ""] {
        let old = client.get_features(read(1, vec![keys(list, &["2", "1"])])).await.expect("read").into_inner();
        let [only] = old.selections.as_slice() else { panic!("one selection") };
        assert_eq!((old.feature_service_version, names(only), only.keys.as_str()), (1, vec!["items", "note"], "id"));
        assert_eq!(only.statuses().collect::<Vec<_>>(), [v1::EntityStatus::Found; 2]);
    }
    let both = vec![keys("user", &["u"]), keys("id", &["1"])];
    let new = client.get_features(read(0, both)).await.expect("read").into_inner();
    let lists: Vec<_> = new.selections.iter().map(|read| (names(read), read.keys.as_str())).collect();
    assert_eq!((new.feature_service_version, lists), (2, vec![(vec!["items"], "id"), (vec!["total"], "user")]));
}

#[tokio::test]
async fn invalid_reads_by_service_say_what_is_wrong() {
    let cluster = Cluster::start().await;
    let mut client = two_groups(&cluster).await;
    let users = v1::FeatureSelection { feature_group: "users".into(), ..selection(&[], "user") };
    client.create_feature_service(create(vec![selection(&[], ""), users])).await.expect("created");
    let both = || vec![keys("id", &["1"]), keys("user", &["1"])];
    let wrongs = [
        (read(2, both()), Code::NotFound, "version 2"),
        (v1::GetFeaturesRequest { feature_service: "no".into(), ..read(0, both()) }, Code::NotFound, "\"no\""),
        (v1::GetFeaturesRequest { feature_service: String::new(), ..read(2, both()) }, Code::InvalidArgument, "which"),
        (
            v1::GetFeaturesRequest { selections: vec![selection(&[], "id")], ..read(0, both()) },
            Code::InvalidArgument,
            "both",
        ),
        (v1::GetFeaturesRequest { format: 9, ..read(0, both()) }, Code::InvalidArgument, "format 9"),
        (read(0, vec![keys("id", &["1"])]), Code::InvalidArgument, "\"user\""),
        // The list without a name could be for either group.
        (read(0, vec![keys("", &["1"])]), Code::InvalidArgument, "no list of keys named"),
    ];
    for (request, code, word) in wrongs {
        let refused = client.get_features(request).await.expect_err(word);
        assert!(refused.code() == code && refused.message().contains(word), "{refused}");
    }
}

#[tokio::test]
async fn services_are_listed_described_and_deleted() {
    let cluster = Cluster::start().await;
    let mut client = two_groups(&cluster).await;
    for name in ["c", "a", "b"] {
        let request = v1::CreateFeatureServiceRequest { name: name.into(), ..create(vec![selection(&[], "")]) };
        client.create_feature_service(request).await.expect("created");
    }
    let list = |page_token: String| v1::ListFeatureServicesRequest { limit: 2, page_token, ..Default::default() };
    let first = client.list_feature_services(list(String::new())).await.expect("listed").into_inner();
    let rest = client.list_feature_services(list(first.next_page_token)).await.expect("listed").into_inner();
    let names: Vec<_> =
        first.feature_services.iter().chain(&rest.feature_services).map(|service| service.name.as_str()).collect();
    assert_eq!((names, rest.next_page_token.as_str()), (vec!["a", "b", "c"], ""));

    let refused =
        |answer: Result<tonic::Response<_>, Status>| answer.map(|_: tonic::Response<()>| ()).map_err(|it| it.code());
    let group = v1::DeleteFeatureGroupRequest { name: "orders".into() };
    let in_use = client.delete_feature_group(group.clone()).await.map(|answer| answer.map(drop));
    assert_eq!(refused(in_use), Err(Code::AlreadyExists));
    for name in ["a", "b", "c"] {
        // The first response is lost. The retry finds nothing, and must still succeed.
        cluster.lose_proposals(u64::from(name == "a"));
        let delete = v1::DeleteFeatureServiceRequest { name: name.into(), version: 0 };
        client.delete_feature_service(delete).await.expect("deleted");
    }
    let describe = v1::DescribeFeatureServiceRequest { name: "a".into(), version: 0 };
    let gone = client.describe_feature_service(describe).await.map(|answer| answer.map(drop));
    assert_eq!(refused(gone), Err(Code::NotFound));
    client.delete_feature_group(group).await.expect("nobody reads it any more");
}

#[tokio::test]
async fn a_creation_whose_response_is_lost_succeeds() {
    let cluster = Cluster::start().await;
    let mut client = two_groups(&cluster).await;
    cluster.lose_proposals(1);
    let made = client.create_feature_service(create(vec![selection(&[], "")])).await.expect("created").into_inner();
    assert_eq!((made.name.as_str(), made.version), ("rank", 1));
    let again = client.create_feature_service(create(vec![selection(&[], "")])).await.expect_err("taken");
    assert_eq!(again.code(), Code::AlreadyExists);
}

/// The only batch of an Arrow stream.
fn batch(read: &v1::FeatureColumns) -> RecordBatch {
    assert!(read.statuses.is_empty() && read.columns.is_empty() && read.event_seconds.is_empty());
    let mut reader = StreamReader::try_new(read.arrow.as_ref(), None).expect("a stream");
    let batch = reader.next().expect("a batch").expect("well-formed");
    assert!(reader.next().is_none(), "one batch");
    batch
}

#[tokio::test]
async fn features_are_returned_as_arrow() {
    let cluster = Cluster::start().await;
    let mut client = two_groups(&cluster).await;
    let mut tagged = orders();
    tagged.name = "tagged".into();
    tagged.features[3].collection = v1::CollectionType::List.into();
    client.create_feature_group(tagged).await.expect("created");
    let list = v1::value::Kind::List(v1::TextList { texts: vec!["5".into(), "-6".into()] });
    let items = v1::FeatureValue { name: "items".into(), value: Some(v1::Value { kind: Some(list) }) };
    let record =
        vec![text("id", "1"), text("at", "1969-12-31T23:59:59.250Z"), text("note", "é!"), text("total", "1.5"), items];
    let tagged = v1::PutRecordRequest { feature_group: "tagged".into(), record, ..put("1") };
    client.put_record(tagged).await.expect("written");

    let of_tagged =
        v1::FeatureSelection { feature_group: "tagged".into(), ..selection(&["note", "total", "items"], "") };
    let request = v1::GetFeaturesRequest {
        keys: vec![keys("id", &["nobody", "1", &"x".repeat(3_000)])],
        selections: vec![of_tagged, selection(&["items"], "id")],
        format: v1::FeaturesFormat::Arrow.into(),
        ..Default::default()
    };
    let answer = client.get_features(request).await.expect("read").into_inner();
    let [first, second] = answer.selections.as_slice() else { panic!("two selections") };
    assert_eq!((first.failures.len(), first.failures[0].entity), (1, 2));
    let (first, second) = (batch(first), batch(second));

    let names: Vec<_> = first.schema().fields().iter().map(|field| field.name().clone()).collect();
    assert_eq!(names, ["note", "total", "items", "granary_status", "granary_event_time"]);
    for column in first.columns() {
        let has_value: Vec<_> = (0..3).map(|row| column.is_valid(row)).collect();
        let is_status = matches!(column.data_type(), DataType::Dictionary(..));
        assert_eq!(has_value, [is_status, true, is_status], "{:?}", column.data_type());
    }
    assert_eq!(first.column(0).as_string::<i32>().value(1), "é!");
    assert_eq!(first.column(1).as_primitive::<Float64Type>().value(1), 1.5);
    assert_eq!(first.column(2).as_list::<i32>().value(1).as_primitive::<Int64Type>().values(), &[5, -6][..]);
    let statuses = first.column(3).as_dictionary::<Int8Type>().downcast_dict::<arrow::array::StringArray>();
    assert_eq!(statuses.expect("texts").into_iter().flatten().collect::<Vec<_>>(), ["not_found", "found", "failed"]);
    assert_eq!(first.column(4).data_type(), &DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into())));
    assert_eq!(first.column(4).as_primitive::<TimestampMicrosecondType>().value(1), -750_000);
    assert_eq!(second.column(0).as_primitive::<Int64Type>().iter().collect::<Vec<_>>(), [None, Some(7), None]);
}
