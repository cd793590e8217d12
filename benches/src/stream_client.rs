//! Measures the public stream, with its Rust client.

use std::time::Duration;

use anyhow::ensure;
use granary_proto::v1::ConsistencyLevel::Linearizable;
use granary_runtime::Runtime;
use granary_stream_client::StreamClient;
use granary_transport::Credentials;

use crate::closed_loop::{Measurement, measure_calls};
use crate::data;
use crate::options::Load;
use crate::requests::{Puts, check, get_features, get_record};

const TIMEOUT: Duration = Duration::from_secs(10);

/// The operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    Record,
    Columns { records: u64 },
    Put,
}

/// `count` clients of each router, whose addresses are `host:port`.
pub(crate) fn connect_all(routers: &[String], count: u16) -> anyhow::Result<Vec<StreamClient>> {
    let connect = |address: &String| {
        Ok(StreamClient::new(&Runtime::system(), Credentials::default().channel(address, |it| it)?, TIMEOUT))
    };
    routers.iter().cycle().take(routers.len() * usize::from(count)).map(connect).collect()
}

pub(crate) async fn measure(clients: &[StreamClient], op: Op, puts: &Puts, load: Load) -> anyhow::Result<Measurement> {
    let callers = clients.iter().cycle().take(load.in_flight).map(|client| (client.clone(), puts.clone())).collect();
    measure_calls(callers, load.duration, move |(client, puts), number| async move {
        match op {
            Op::Record => {
                let response =
                    client.get_record(&get_record(data::scattered_key(number, puts.keys), Linearizable)).await?;
                ensure!(response.record.len() == data::FEATURES, "a record has {} features", response.record.len());
            }
            Op::Columns { records } => {
                let request = get_features(data::scattered_keys(number, records, puts.keys), false);
                check(&client.get_features(&request).await?, records, false)?;
            }
            Op::Put => drop(client.put_record(&puts.next_put()).await?),
        }
        Ok((client, puts))
    })
    .await
}
