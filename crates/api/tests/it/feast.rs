//! Feast's API, without Feast itself. `tests/e2e/feast/test_feast.py` compares the responses with Feast's.

use axum::body::Body;
use axum::http::Request;
use serde_json::{Value, json};

use crate::cluster::{Cluster, OpenApi};
use crate::sagemaker::{control, orders, runtime, send};

async fn api(cluster: &Cluster) -> OpenApi {
    let api = cluster.api().await;
    let mut drivers = orders();
    drivers["OnlineStoreConfig"]["TtlDuration"] = json!({"Unit": "Days", "Value": 1});
    drivers["Tags"] = json!([{"Key": "feast_push_source", "Value": "trips"}]);
    assert_eq!(control(&api, "CreateFeatureGroup", drivers).await.status, 200);
    api
}

async fn post(api: &OpenApi, path: &str, body: Value) -> (u16, Value) {
    let answer = runtime(api, "POST", path, body).await;
    (answer.status.as_u16(), answer.body)
}

#[tokio::test]
async fn statuses_say_why_a_value_is_missing() {
    let cluster = Cluster::start().await;
    let api = api(&cluster).await;
    let frame = json!({
        "id": ["a", "b", "old"],
        "total": [1.5, null, 2],
        "at": ["2999-01-01 00:00:00.25+00:00", "2999-01-01T02:00:00+01:00", "2000-01-01"],
    });
    let (status, why) = post(&api, "/write-to-online-store", json!({"feature_view_name": "orders", "df": frame})).await;
    assert_eq!((status, why), (400, json!("\"2000-01-01\" is no event time such as \"2024-01-31T08:30:00+00:00\"")));
    assert_eq!(cluster.accepted(), 0, "one row that is wrong keeps all away");
    let mut frame = frame;
    frame["at"][2] = json!("2000-01-01 00:00:00");
    let pushed = post(&api, "/push", json!({"push_source_name": "trips", "df": frame})).await;
    assert_eq!(pushed, (200, Value::Null));

    let ask = json!({"features": ["orders:total"], "entities": {"id": ["a", "b", "old", "none", ""]}});
    let epoch = "1970-01-01T00:00:00Z";
    let found = post(&api, "/get-online-features", ask).await;
    let expected = json!({
        "metadata": {"feature_names": ["id", "total"]},
        "results": [
            {"values": ["a", "b", "old", "none", ""], "statuses": vec!["PRESENT"; 5], "event_timestamps": vec![epoch; 5]},
            {
                "values": [1.5, null, null, null, null],
                "statuses": ["PRESENT", "NULL_VALUE", "OUTSIDE_MAX_AGE", "NOT_FOUND", "NOT_FOUND"],
                "event_timestamps":
                    ["2999-01-01T00:00:00.250Z", "2999-01-01T01:00:00Z", "2000-01-01T00:00:00Z", epoch, epoch],
            },
        ],
    });
    assert_eq!(found, (200, expected));
}

#[tokio::test]
async fn a_push_keeps_the_digits_of_a_number_and_refuses_what_it_would_change() {
    let cluster = Cluster::start().await;
    let (api, mut group) = (cluster.api().await, orders());
    group["FeatureDefinitions"][2]["FeatureType"] = json!("String");
    let count = json!({"FeatureName": "count", "FeatureType": "Integral"});
    let tags = json!({"FeatureName": "tags", "FeatureType": "String", "CollectionType": "List"});
    group["FeatureDefinitions"].as_array_mut().expect("a list").extend([count, tags]);
    group["OnlineStoreConfig"]["StorageType"] = json!("InMemory");
    group.as_object_mut().expect("an object").remove("OfflineStoreConfig");
    group["Tags"] = json!([{"Key": "feast_push_source", "Value": "trips"}]);
    assert_eq!(control(&api, "CreateFeatureGroup", group).await.status, 200);
    let refused = [
        ("7", r#"["x", null]"#, 400),
        ("7", r#"[["x"]]"#, 400),
        ("9007199254740993.0", "[]", 400),
        ("4503599627370497.5", "[]", 400),
    ];
    for (count, tags, status) in refused.into_iter().chain([("7.0", "[2.50]", 200)]) {
        let values = format!(r#""total": [1.10], "count": [{count}], "tags": [{tags}]"#);
        let frame = format!(r#"{{"id": ["a"], "at": ["2024-01-01 00:00:00"], {values}}}"#);
        let body = Body::from(format!(r#"{{"push_source_name": "trips", "df": {frame}}}"#));
        assert_eq!(send(&api, Request::post("/push").body(body).expect("a request")).await.status, status);
    }
    let ask = json!({"features": ["orders:total", "orders:count", "orders:tags"], "entities": {"id": ["a"]}});
    let (_, found) = post(&api, "/get-online-features", ask).await;
    let values = [1, 2, 3].map(|feature| found["results"][feature]["values"][0].clone());
    assert_eq!(values, [json!("1.10"), json!(7), json!(["2.50"])]);
}

#[tokio::test]
async fn cached_plans_are_replaced_when_the_catalog_changes() {
    let cluster = Cluster::start().await;
    let api = api(&cluster).await;
    let ask = json!({"features": ["orders:total"], "entities": {"id": ["a"]}});
    let frame = json!({"id": ["a"], "total": [5], "at": ["2999-01-01 00:00:00"]});
    let told = async || {
        let written = json!({"feature_view_name": "orders", "df": frame});
        assert_eq!(post(&api, "/write-to-online-store", written).await, (200, Value::Null));
        post(&api, "/get-online-features", ask.clone()).await.1["results"][1]["values"][0].clone()
    };
    assert_eq!(told().await, json!(5.0));
    let group = json!({"FeatureGroupName": "orders"});
    assert_eq!(control(&api, "DeleteFeatureGroup", group).await.status, 200);
    assert_eq!(post(&api, "/get-online-features", ask.clone()).await.0, 404);
    let mut recreated = orders();
    recreated["FeatureDefinitions"][2]["FeatureType"] = json!("Integral");
    assert_eq!(control(&api, "CreateFeatureGroup", recreated).await.status, 200);
    assert_eq!(told().await, json!(5));
}

#[tokio::test]
async fn a_request_fails_when_a_part_cannot_be_read() {
    let cluster = Cluster::start().await;
    let api = api(&cluster).await;
    cluster.lead(0);
    let ask = json!({"features": ["orders:total"], "entities": {"id": ["a"]}});
    let (status, why) = post(&api, "/get-online-features", ask).await;
    assert!(status == 503 && why.is_string(), "{status} {why}");
}

#[tokio::test]
async fn the_number_of_values_in_a_response_is_bounded() {
    let cluster = Cluster::start().await;
    let api = api(&cluster).await;
    for (count, says) in [(10_001, "a read takes 1 to 10000 keys"), ((1 << 20) + 1, "values")] {
        let ask = json!({"features": ["orders:total"], "entities": {"id": vec![1; count]}});
        let (status, why) = post(&api, "/get-online-features", ask).await;
        assert!(status == 400 && why.as_str().is_some_and(|why| why.contains(says)), "{why}");
    }
}

#[tokio::test]
async fn doubles_keep_their_last_digit() {
    let cluster = Cluster::start().await;
    let api = api(&cluster).await;
    // Without the feature float_roundtrip, serde_json parses this number as 0.9127555772777216.
    let frame = json!({"id": ["a"], "total": [0.912_755_577_277_721_7], "at": ["2999-01-01 00:00:00"]});
    assert_eq!(post(&api, "/push", json!({"push_source_name": "trips", "df": frame})).await.0, 200);
    let read = runtime(&api, "GET", "/FeatureGroup/orders?RecordIdentifierValueAsString=a", Value::Null).await.body;
    let total = json!({"FeatureName": "total", "ValueAsString": "0.9127555772777217"});
    assert!(read["Record"].as_array().expect("a record").contains(&total), "{read}");
}
