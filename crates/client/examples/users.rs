//! Puts records and reads them back, directly from the nodes.
//!
//! ```sh
//! cargo run -- dev
//! cargo run -p granary-client --example users -- 127.0.0.1:7460
//! ```

use futures::TryStreamExt;
use granary_client::{Client, Consistency, Error, ErrorKind, Put, Selection, Update, v1};

#[tokio::main]
async fn main() -> Result<(), Error> {
    let nodes: Vec<String> = std::env::args().skip(1).collect();
    let client = Client::connect(nodes).await?;
    create_riders(&client).await?;

    for (user, trips) in [("ada", 3), ("bob", 5)] {
        let put = Put::new("riders").value("user_id", user).value("trips", trips);
        client.put(put.value("event_time", "2026-01-01T00:00:00Z")).await?;
    }
    let written = client.update(Update::new("riders", "ada").value("trips", 4)).await?;

    let nearby = client.with_consistency(Consistency::Session(written.session()));
    let ada = nearby.get("riders", "ada", &["trips"]).await?;
    println!("ada: {:?} trips", ada.as_ref().and_then(|ada| ada.get("trips")).map(|trips| trips.text()));

    let entities = vec!["ada".to_owned(), "nobody".to_owned(), "bob".to_owned()];
    let trips = Selection { group: "riders".into(), features: vec!["trips".into()], ..Selection::default() };
    for read in client.get_features(vec![entities], vec![trips]).await?.selections {
        println!("{:?}: {:?}", read.statuses, read.columns[0].values);
    }

    let all: Vec<String> = client.list("riders").try_collect().await?;
    println!("{} riders", all.len());
    Ok(())
}

async fn create_riders(client: &Client) -> Result<(), Error> {
    let feature = |name: &str, kind: v1::FeatureType| v1::Feature {
        name: name.into(),
        r#type: kind.into(),
        ..v1::Feature::default()
    };
    let riders = v1::CreateFeatureGroupRequest {
        name: "riders".into(),
        features: vec![
            feature("user_id", v1::FeatureType::String),
            feature("event_time", v1::FeatureType::String),
            feature("trips", v1::FeatureType::Integral),
        ],
        record_identifier_feature: "user_id".into(),
        event_time_feature: "event_time".into(),
        online: Some(v1::OnlineConfig::default()),
        ..v1::CreateFeatureGroupRequest::default()
    };
    match client.create_feature_group(riders).await {
        Err(error) if error.kind != ErrorKind::InUse => Err(error),
        _ => Ok(()),
    }
}
