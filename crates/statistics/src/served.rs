//! Collects the nodes' samples of served records, and summarizes them.

use std::collections::HashMap;
use std::time::Duration;

use futures::future::join_all;
use granary_catalog::{CatalogView, NodeEntry};
use granary_proto::MESSAGE_LEN_MAX;
use granary_proto::internal::served_sample_client::ServedSampleClient;
use granary_proto::internal::{ReadServedSampleRequest, SampledValue, ServedRecord, Summary};
use granary_row::RowView;
use granary_runtime::Runtime;
use granary_transport::ChannelPool;
use granary_types::expectation::Observed;
use granary_types::{FeatureGroup, FeatureOrdinal};

use crate::sample::{record_hash, rows_max, sampled_event_time, sampled_key, sampled_online};
use crate::sketch::{add_sketch, sketch};
use crate::{DAY_US, Error};

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The sampled reads of the last day.
#[derive(Debug, Default)]
pub(crate) struct ServedSample {
    /// The newest first.
    pub(crate) records: Vec<ServedRecord>,
    pub(crate) unreachable_nodes: Vec<u64>,
}

impl ServedSample {
    pub(crate) async fn collect(
        runtime: &Runtime,
        channels: &ChannelPool,
        catalog: &CatalogView,
        group: &FeatureGroup,
    ) -> Self {
        let read = async |node: &NodeEntry| {
            let mut client =
                ServedSampleClient::new(channels.get(&node.address).ok()?).max_decoding_message_size(MESSAGE_LEN_MAX);
            let call = client.read_served_sample(ReadServedSampleRequest { feature_group: group.id.0 });
            Some(tokio::time::timeout(CALL_TIMEOUT, call).await.ok()?.ok()?.into_inner())
        };
        let has_replicas = |node: &&NodeEntry| group.online.is_some() && catalog.replicas_on(node.id).next().is_some();
        let nodes: Vec<&NodeEntry> = catalog.nodes().iter().filter(has_replicas).collect();
        let (responses, mut sample) =
            (join_all(nodes.iter().copied().map(read).collect::<Vec<_>>()).await, Self::default());
        // A busy node has only its last seconds. Its records would count too little beside the last hour of another node.
        let (oldest_us, mut complete_after_us) = (runtime.now_micros() - DAY_US, HashMap::new());
        for (node, response) in nodes.iter().zip(responses) {
            sample.unreachable_nodes.extend(response.is_none().then_some(node.id.0));
            let response = response.unwrap_or_default();
            for (reader, time_us) in response.dropped_until_us {
                let latest_us = complete_after_us.entry(reader).or_insert(oldest_us);
                *latest_us = time_us.max(*latest_us);
            }
            sample.records.extend(response.records);
        }
        sample.records.retain(|it| it.read_at_us >= *complete_after_us.get(&it.reader).unwrap_or(&oldest_us));
        sample.records.sort_by_key(|record| std::cmp::Reverse(record.read_at_us));
        sample
    }

    /// Asks all nodes to forget their sample of a group. Those that do not respond are left out.
    pub(crate) async fn forget(channels: &ChannelPool, catalog: &CatalogView, group: &FeatureGroup) {
        let forget = async |node: &NodeEntry| {
            let mut client = ServedSampleClient::new(channels.get(&node.address).ok()?);
            let call = client.forget_served_sample(ReadServedSampleRequest { feature_group: group.id.0 });
            tokio::time::timeout(CALL_TIMEOUT, call).await.ok()
        };
        join_all(catalog.nodes().iter().map(forget).collect::<Vec<_>>()).await;
    }

    /// The reads of one reader, the newest first.
    pub(crate) fn of_reader(&self, reader: u32) -> impl Iterator<Item = &ServedRecord> + Clone {
        self.records.iter().filter(move |served| served.reader == reader)
    }

    /// Summarizes the reads of all readers.
    pub(crate) fn summarize(&self, group: &FeatureGroup) -> Result<Summary, Error> {
        let rows = ServedRows::new(group, self.records.iter());
        let mut summary = Summary { puts: rows.0.len() as u64, ..Summary::default() };
        for feature in group.schema.features() {
            add_sketch(&mut summary, feature.ordinal, sketch(rows.values(group, feature.ordinal).iter(), 1)?);
        }
        Ok(summary)
    }
}

/// Some reads, each with the hash of its record and the row that it got.
pub(crate) struct ServedRows<'a>(pub(crate) Vec<(&'a ServedRecord, u64, Option<RowView<'a>>)>);

impl<'a> ServedRows<'a> {
    pub(crate) fn new(group: &FeatureGroup, records: impl Iterator<Item = &'a ServedRecord>) -> Self {
        let hash = |record| record_hash(group.record_identifier_feature().kind, &String::from_utf8_lossy(record));
        let records = records.take(rows_max(group.schema.features().len()));
        Self(records.map(|served| (served, hash(&served.record), RowView::open(&served.row).ok())).collect())
    }

    /// A record that did not exist, or had expired, has only nulls, as in a training set.
    pub(crate) fn values(&self, group: &FeatureGroup, feature: FeatureOrdinal) -> Vec<SampledValue> {
        let values = self.0.iter().map(|(served, record, row)| match row {
            _ if feature == group.record_identifier => sampled_key(*record, Observed::Opaque),
            Some(_) if feature == group.event_time => sampled_event_time(served.event_seconds * 1_000_000),
            row => row.as_ref().and_then(|row| row.value(feature)).as_ref().map(sampled_online).unwrap_or_default(),
        });
        values.collect()
    }
}
