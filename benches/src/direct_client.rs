//! Measures the direct client, which reads and writes without a router.

use std::path::Path;

use anyhow::{Context, ensure};
use granary_client::{Client, Put, Selection};

use crate::closed_loop::{Measurement, measure_calls};
use crate::data;
use crate::options::Load;
use crate::requests::Puts;

/// Connects to the cluster whose data is in `directory`, where it stores the addresses of its nodes.
pub(crate) async fn connect(directory: &Path) -> anyhow::Result<Client> {
    let layout = directory.join("dev.json");
    let layout: serde_json::Value = serde_json::from_slice(&std::fs::read(&layout).context("read the nodes")?)?;
    let nodes = layout["nodes"].as_array().context("dev.json lists no nodes")?;
    Ok(Client::connect(nodes.iter().filter_map(serde_json::Value::as_str)).await?)
}

/// Measures reads of single records, or of columns of many records with all features or [`data::FIVE_FEATURES`].
pub(crate) async fn measure(
    client: Client,
    records: u64,
    few: bool,
    keys: u64,
    load: Load,
) -> anyhow::Result<Measurement> {
    let clients = vec![client; load.in_flight];
    if records == 1 {
        return measure_calls(clients, load.duration, move |client, number| async move {
            let record = client.get(data::GROUP, data::identifier(data::scattered_key(number, keys)), &[]).await?;
            // Read the values, as a caller would.
            let record = record.context("a record is missing")?;
            let values: Vec<_> = record.values().collect();
            ensure!(values.len() == data::FEATURES, "a record has {} features", values.len());
            Ok(client)
        })
        .await;
    }
    measure_calls(clients, load.duration, move |client, number| async move {
        let identifiers = data::scattered_keys(number, records, keys).map(data::identifier).collect();
        let features = if few { data::FIVE_FEATURES.map(str::to_owned).to_vec() } else { Vec::new() };
        let selection = Selection { group: data::GROUP.to_owned(), features, ..Selection::default() };
        let read = client.get_features(vec![identifiers], vec![selection]).await?;
        ensure!(read.selections[0].columns.iter().all(|column| column.present.is_complete()), "a value is missing");
        Ok(client)
    })
    .await
}

/// Measures puts of single records or batches.
pub(crate) async fn measure_puts(client: Client, puts: Puts, records: u64, load: Load) -> anyhow::Result<Measurement> {
    let clients = vec![client; load.in_flight];
    if records == 1 {
        return measure_calls(clients, load.duration, move |client, _| {
            let put = puts.next_with(put);
            async move {
                client.put(put).await?;
                Ok(client)
            }
        })
        .await;
    }
    measure_calls(clients, load.duration, move |client, _| {
        let puts: Vec<_> = (0..records).map(|_| puts.next_with(put)).collect();
        async move {
            for written in client.batch_put(puts).await {
                written?;
            }
            Ok(client)
        }
    })
    .await
}

/// Measures puts of many records by column.
pub(crate) async fn measure_put_columns(
    client: Client,
    puts: Puts,
    records: u64,
    load: Load,
) -> anyhow::Result<Measurement> {
    measure_calls(vec![client; load.in_flight], load.duration, move |client, _| {
        let columns = puts.next_columns(records);
        async move {
            for written in client.put_records(data::GROUP, columns).await? {
                written?;
            }
            Ok(client)
        }
    })
    .await
}

/// Builds a put as a caller would.
fn put(key: u64, second: u64, version: u64) -> Put {
    let own = Put::new(data::GROUP)
        .value(data::IDENTIFIER, data::identifier(key))
        .value(data::EVENT_TIME, data::event_time(second, version));
    data::NAMES.iter().zip(data::values(key, version)).fold(own, |put, (name, value)| match value {
        data::Value::Fraction(number) => put.value(name, number),
        data::Value::Integer(number) => put.value(name, number),
        data::Value::Text(text) => put.value(name, text),
    })
}
