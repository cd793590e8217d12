//! The Rust client reads windows and evaluates expressions without a router.

use std::sync::Arc;
use std::time::SystemTime;

use granary_chaos::{TIMEOUT, eventually};
use granary_client::{Client, ErrorKind, Put, PutColumn, Settings, Values, v1};

use crate::GROUP;

const DEFINITIONS: &str = "
    CREATE FEATURE VIEW parities AS SELECT number % 2 AS parity, sum(number) OVER last ('1h') AS total FROM users GROUP BY 1;
    CREATE FEATURE SERVICE scaled (factor Integral) AS SELECT parities.total_1h * request.factor AS product";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rust_client_reads_its_own_writes_through_a_view_and_an_expression() -> anyhow::Result<()> {
    let (cluster, mut settings) = (crate::start().await, Settings::default());
    crate::Client::connect(&cluster.router()).await.create_group(GROUP).await;
    settings.engine.expressions = Arc::new(granary_query::SqlEngine::default());
    let with_engine = Client::connect_with(cluster.node_addresses(), settings).await?;
    with_engine.engine().define(DEFINITIONS.to_owned()).await?;
    let client = Client::connect(cluster.node_addresses()).await?;
    let is_ready = async || client.engine().feature_view_status("parities").await.is_ok_and(|it| it.state == "ready");
    eventually(TIMEOUT, "the view fills itself", is_ready).await?;

    let now = SystemTime::UNIX_EPOCH.elapsed()?.as_secs().to_string();
    for number in 1..=5 {
        let put = Put::new(GROUP).value("user", number.to_string()).value("number", number).value("at", now.clone());
        assert!(client.wait_for_views(&client.put(put).await?.session()).await?);
    }
    let odd = client.get("parities", "1", &[]).await?.expect("every entity has values");
    assert_eq!(odd.get("total_1h").expect("a sum").text(), "9");

    let read = async |client: &Client| {
        let keys = vec![v1::EntityKeys { name: "parity".into(), record_identifiers: vec!["0".into(), "1".into()] }];
        client.get_feature_service_with("scaled", 0, keys, vec![PutColumn::new("factor", vec![10_i64])]).await
    };
    let computed = read(&with_engine).await?.selections.pop().expect("the computed features come last");
    assert_eq!(computed.columns[0].values, Values::Integers(vec![60, 90]));
    assert_eq!(read(&client).await.err().map(|error| error.kind), Some(ErrorKind::Invalid));
    cluster.stop().await
}
