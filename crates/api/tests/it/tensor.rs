//! Reads of features as one matrix.

use granary_proto::v1;
use granary_proto::v1::feature_store_client::FeatureStoreClient;
use tonic::Code;

use crate::cluster::{Cluster, orders};
use crate::grpc::{keys, put, selection, serve, text};

fn of_group(group: &str, features: &[&str], keys: &str) -> v1::FeatureSelection {
    v1::FeatureSelection { feature_group: group.into(), ..selection(features, keys) }
}

/// Creates `orders`, and `places` with a vector of two doubles.
async fn create_groups(client: &mut FeatureStoreClient<tonic::transport::Channel>) {
    client.create_feature_group(orders()).await.expect("created");
    let place = v1::Feature {
        name: "place".into(),
        r#type: v1::FeatureType::Fractional.into(),
        collection: v1::CollectionType::Vector.into(),
        vector_dimension: 2,
        ..v1::Feature::default()
    };
    let mut places = v1::CreateFeatureGroupRequest { name: "places".into(), ..orders() };
    places.features.push(place);
    client.create_feature_group(places).await.expect("created");
}

#[tokio::test]
async fn a_tensor_must_have_the_values_of_all_selections() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    create_groups(&mut client).await;
    client.put_record(put("1")).await.expect("written");
    let texts = v1::TextList { texts: vec!["0.5".into(), "-2".into()] };
    let place = v1::Value { kind: Some(v1::value::Kind::List(texts)) };
    let place = v1::FeatureValue { name: "place".into(), value: Some(place) };
    let record = vec![text("id", "b"), text("at", "2024-01-01T00:00:00Z"), text("total", "1.5"), place];
    let written = v1::PutRecordRequest { feature_group: "places".into(), record, ..v1::PutRecordRequest::default() };
    client.put_record(written).await.expect("written");

    let request = v1::GetFeaturesRequest {
        keys: vec![keys("order", &["nobody", "1", &"x".repeat(3_000)]), keys("place", &["b", "b", "b"])],
        selections: vec![of_group("places", &["place", "total"], "place"), of_group("orders", &["items"], "order")],
        format: v1::FeaturesFormat::TensorF32.into(),
        ..v1::GetFeaturesRequest::default()
    };
    let read = client.get_features(request).await.expect("read").into_inner();
    let tensor = read.tensor.expect("a tensor");
    assert_eq!((tensor.rows, tensor.columns), (3, 4));
    assert_eq!(tensor.names, ["places:place[0]", "places:place[1]", "places:total", "orders:items"]);
    let numbers = tensor.values.chunks(4).map(|bytes| f32::from_le_bytes(bytes.try_into().expect("4 bytes")));
    let expected = [0.5, -2.0, 1.5, f32::NAN, 0.5, -2.0, 1.5, 7.0, 0.5, -2.0, 1.5, f32::NAN];
    assert!(numbers.zip(expected).all(|(read, expected)| read == expected || read.is_nan() && expected.is_nan()));
    assert_eq!(&tensor.present[..], [0b1111_0111, 0b0111]);

    let orders = &read.selections[1];
    use v1::EntityStatus::{Failed, Found, NotFound};
    assert_eq!(orders.statuses().collect::<Vec<_>>(), [NotFound, Found, Failed]);
    assert_eq!((orders.columns.len(), orders.failures.len(), orders.event_seconds[1]), (0, 1, 1_704_067_200));
}

#[tokio::test]
async fn a_tensor_that_cannot_hold_a_feature_must_be_refused_with_its_name() {
    let cluster = Cluster::start().await;
    let mut client = FeatureStoreClient::new(serve(&cluster).await);
    create_groups(&mut client).await;
    let record = vec![text("id", "1"), text("at", "2024-01-01T00:00:00Z"), text("items", "16777217")];
    client.put_record(v1::PutRecordRequest { record, ..put("1") }).await.expect("written");
    let lists = || vec![keys("a", &["1"]), keys("b", &["1", "2"])];
    let wrongs = [
        (vec![selection(&["items", "note"], "a")], "\"orders:note\" is a String"),
        (vec![selection(&[], "a")], "name the features"),
        (vec![selection(&["items"], "a"), of_group("places", &["place"], "b")], "\"places\" has 2"),
        (vec![selection(&["items"], "a")], "\"orders:items\""),
    ];
    for (selections, word) in wrongs {
        let format = v1::FeaturesFormat::TensorF32.into();
        let request = v1::GetFeaturesRequest { keys: lists(), selections, format, ..v1::GetFeaturesRequest::default() };
        let refused = client.get_features(request).await.expect_err(word);
        assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        assert!(refused.message().contains(word), "{refused}");
    }
}
