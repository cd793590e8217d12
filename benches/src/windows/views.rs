//! A cluster with the chart's shards and memory, whose groups `events0`, `events1` and `events2` have that many views.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, stream};
use granary_loadgen::{Failure, Operation, Target};
use granary_proto::v1::jobs_client::JobsClient;
use granary_proto::v1::query_client::QueryClient;
use granary_proto::v1::{self, FeatureType, value::Kind};

use super::events::{self, Event, LARGE_ENTITY, READ_BATCH, READERS, WINDOWS};
use crate::channels::Channels;
use crate::closed_loop::{Measurement, measure_calls};
use crate::data::scattered_keys;
use crate::deployment::{Deployment, Launcher, default_shards};
use crate::open_loop::measure_classes;
use crate::options::{Load, SystemOptions};
use crate::requests::{Client, write};

/// The name, the source and the key of each view.
const VIEWS: [(&str, &str, &str); 3] =
    [("cards", "events1", "card"), ("cards2", "events2", "card"), ("shops2", "events2", "shop")];
const SERVICES: &str = "
    CREATE FEATURE SERVICE stored AS SELECT totals.*;
    CREATE FEATURE SERVICE windows AS SELECT cards.*;
    CREATE FEATURE SERVICE expressions AS SELECT cards.*,
      cards.total_2592000s / cards.n_2592000s AS mean, ln(1 + cards.total_86400s) AS log_total,
      cards.n_3600s * 24 - cards.n_86400s AS surplus, cards.total_604800s / (cards.total_2592000s + 1) AS share,
      CASE WHEN cards.n_60s > 2 AND cards.total_3600s > 100 THEN 1 ELSE 0 END AS burst";
/// Each of the three nodes gets a fifth of the process's memory, and so the chart's 2 GiB.
const MEMORY: &str = "memory.limit=10GiB";
/// The number of single calls in flight.
const CALLERS: usize = 64;

#[derive(Debug)]
pub(super) struct Views {
    _deployment: Deployment,
    channels: Channels,
    writer: Writer,
}

impl Views {
    /// Starts the cluster, and puts the histories.
    pub(super) async fn start(options: &SystemOptions, program: &Path) -> anyhow::Result<Self> {
        let settings =
            [&[format!("cluster.shards={}", default_shards()), MEMORY.to_owned()], &options.settings[..]].concat();
        let deployment = Launcher { options, program, name: "granary", settings }.one_process().await?;
        let channels = Channels::connect_all(&deployment.routers, options.connections).await?;
        let next_id = Arc::new(AtomicU64::new(2 * LARGE_ENTITY));
        let writer = Writer { client: Client::new(channels.first()), entities: options.keys, next_id };
        let views = Self { _deployment: deployment, channels, writer };
        views.define().await?;
        views.load((0..options.keys).map(stored_totals)).await?;
        // No measurement reads the records of these events, and the storage engine would take minutes for them.
        let target_stores = || vec![v1::TargetStore::Offline.into()];
        let old_put =
            |count, event| v1::PutRecordRequest { target_stores: target_stores(), ..views.writer.put_of(count, event) };
        for count in 1..=2 {
            views.load(events::history(options.keys).into_iter().map(|event| old_put(count, event))).await?;
        }
        views.load(events::large_history().into_iter().map(|event| old_put(1, event))).await?;
        views.wait_until_idle().await?;
        Ok(views)
    }

    async fn define(&self) -> anyhow::Result<()> {
        let mut client = self.writer.client.clone();
        for put in (0..=2).map(|count| self.writer.next_put(count)).chain([stored_totals(0)]) {
            client.create_feature_group(group_of(&put)).await?;
        }
        let over = format!("OVER last ({})", WINDOWS.map(|length| format!("'{length}s'")).join(", "));
        let features = format!("count(*) {over} AS n, sum(amount) {over} AS total");
        let views = VIEWS.map(|(name, source, key)| {
            format!("CREATE FEATURE VIEW {name} AS SELECT {key}, {features} FROM {source} GROUP BY {key};")
        });
        client.define(v1::DefineRequest { sql: views.concat() + SERVICES }).await?;
        self.wait_until_idle().await
    }

    async fn load(&self, puts: impl Iterator<Item = v1::PutRecordRequest>) -> anyhow::Result<()> {
        let (began, batches) = (Instant::now(), stream::iter(puts).chunks(500).map(Ok));
        batches.try_for_each_concurrent(4, async |puts| write(&mut self.writer.client.clone(), puts).await).await?;
        eprintln!("a history was put in {:.1?}", began.elapsed());
        Ok(())
    }

    async fn wait_until_idle(&self) -> anyhow::Result<()> {
        let wait =
            v1::WaitForOfflineRequest { feature_group: String::new(), timeout_ms: 120_000, reads: String::new() };
        let waited = QueryClient::new(self.channels.first()).wait_for_offline(wait).await?;
        ensure!(waited.get_ref().caught_up, "the offline store is behind");
        for (name, ..) in VIEWS {
            let request = v1::RepairFeatureViewRequest { name: name.to_owned(), rebuild: false };
            JobsClient::new(self.channels.first()).repair_feature_view(request).await?;
        }
        Ok(())
    }

    /// Reads batches of small entities from a feature service, and returns the reads per second.
    pub(super) async fn read_many(&self, service: &'static str, duration: Duration) -> anyhow::Result<f64> {
        let (entities, load) = (self.writer.entities, Load { in_flight: READERS, duration });
        self.read(service, load, move |number| scattered_keys(number, READ_BATCH, entities).collect()).await
    }

    /// Reads one entity, and returns the reads per second.
    pub(super) async fn read_one(&self, entity: u64, duration: Duration) -> anyhow::Result<f64> {
        self.read("windows", Load { in_flight: CALLERS, duration }, move |_| vec![entity]).await
    }

    async fn read(
        &self,
        service: &'static str,
        load: Load,
        keys: impl Fn(u64) -> Vec<u64> + Send + Sync + 'static,
    ) -> anyhow::Result<f64> {
        let clients = self.channels.for_callers(load.in_flight).into_iter().map(Client::new).collect();
        let measured = measure_calls(clients, load.duration, move |mut client: Client, number| {
            let record_identifiers = keys(number).iter().map(u64::to_string).collect();
            let keys = vec![v1::EntityKeys { name: "card".to_owned(), record_identifiers }];
            let request = v1::GetFeaturesRequest { keys, feature_service: service.to_owned(), ..Default::default() };
            async move {
                let read = client.get_features(request).await?.into_inner().selections.remove(0);
                // An entity without events is found too, so look at the count of the longest window.
                let has_events = matches!(&read.columns[4].values,
                    Some(v1::feature_column::Values::Integers(counts)) if counts.values.iter().all(|count| *count >= 25));
                ensure!(
                    has_events && read.statuses().all(|it| it == v1::EntityStatus::Found),
                    "a wrong read: {read:?}"
                );
                Ok(client)
            }
        });
        Ok(measured.await?.per_second)
    }

    /// Puts new events, and returns the records per second. The time ends when the views have all events, so that a
    /// growing lag does not count as speed.
    pub(super) async fn put(&self, views: usize, batch: u64, duration: Duration) -> anyhow::Result<f64> {
        let (writers, began) = (vec![self.writer.clone(); if batch == 1 { CALLERS } else { READERS }], Instant::now());
        let measured = measure_calls(writers, duration, move |mut writer: Writer, _| async move {
            let mut puts: Vec<_> = (0..batch).map(|_| writer.next_put(views)).collect();
            match batch {
                1 => drop(writer.client.put_record(puts.remove(0)).await?),
                _ => write(&mut writer.client, puts).await?,
            }
            Ok(writer)
        });
        let (records, last_puts) = (measured.await?.calls * batch, 8 * default_shards());
        // These puts reach every shard, whose events are forwarded in order.
        self.writer.put_and_wait(views, last_puts).await?;
        let rate = (records + u64::from(last_puts)) as f64 / began.elapsed().as_secs_f64();
        self.wait_until_idle().await?;
        Ok(rate)
    }

    /// Puts at a fixed rate into the group with one view. Returns the latencies of plain puts, and of the quarter of
    /// the puts that also wait for the view.
    pub(super) async fn put_and_wait(&self, per_second: f64, duration: Duration) -> anyhow::Result<Vec<Measurement>> {
        let classes = [("put", 0.75 * per_second), ("put and wait", 0.25 * per_second)];
        measure_classes(self.writer.clone(), &classes, Load { in_flight: 1_024, duration }).await
    }
}

/// Puts new events at the present time.
#[derive(Debug, Clone)]
struct Writer {
    client: Client,
    entities: u64,
    next_id: Arc<AtomicU64>,
}

impl Writer {
    fn next_put(&self, views: usize) -> v1::PutRecordRequest {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.put_of(views, Event::new(id, events::hash(!id) % self.entities, events::now()))
    }

    fn put_of(&self, views: usize, event: Event) -> v1::PutRecordRequest {
        let keys = [("id", event.id), ("card", event.entity), ("shop", events::hash(event.id) % self.entities)];
        let numbers = [("amount", Kind::Fractional(event.amount)), ("at", Kind::Fractional(event.time))];
        put(
            format!("events{views}"),
            keys.map(|(name, key)| (name, Kind::Text(key.to_string()))).into_iter().chain(numbers),
        )
    }

    async fn put_and_wait(&self, views: usize, puts: u32) -> anyhow::Result<()> {
        let puts = (0..puts).map(|_| async { self.client.clone().put_record(self.next_put(views)).await });
        let written = futures::future::try_join_all(puts).await?.into_iter().map(tonic::Response::into_inner);
        let sessions: BTreeMap<_, _> = written.map(|it| (it.shard, it.session)).collect();
        let wait = v1::WaitForViewsRequest { sessions: sessions.into_values().collect(), timeout_ms: 30_000 };
        ensure!(!self.client.clone().wait_for_views(wait).await?.get_ref().views_pending, "the views are behind");
        Ok(())
    }
}

impl Target for Writer {
    async fn call(&self, operation: Operation) -> Result<(), Failure> {
        match operation.class {
            0 => self.client.clone().put_record(self.next_put(1)).await.map(drop).map_err(|_| Failure("put")),
            _ => self.put_and_wait(1, 1).await.map_err(|_| Failure("wait")),
        }
    }
}

/// A record with five counts and five sums.
fn stored_totals(entity: u64) -> v1::PutRecordRequest {
    let counts = ["n0", "n1", "n2", "n3", "n4"].map(|name| (name, Kind::Integral(30)));
    let sums = ["s0", "s1", "s2", "s3", "s4", "at"].map(|name| (name, Kind::Fractional(events::now())));
    put("totals".to_owned(), [("card", Kind::Text(entity.to_string()))].into_iter().chain(counts).chain(sums))
}

fn put(feature_group: String, values: impl Iterator<Item = (&'static str, Kind)>) -> v1::PutRecordRequest {
    let record = values
        .map(|(name, kind)| v1::FeatureValue { name: name.to_owned(), value: Some(v1::Value { kind: Some(kind) }) });
    v1::PutRecordRequest { feature_group, record: record.collect(), ..Default::default() }
}

/// The group for a put, whose first feature is the record identifier.
fn group_of(put: &v1::PutRecordRequest) -> v1::CreateFeatureGroupRequest {
    let feature = |value: &v1::FeatureValue| {
        let kind = match value.value.as_ref().and_then(|value| value.kind.as_ref()) {
            Some(Kind::Fractional(_)) => FeatureType::Fractional,
            Some(Kind::Integral(_)) => FeatureType::Integral,
            _ => FeatureType::String,
        };
        v1::Feature { name: value.name.clone(), r#type: kind.into(), ..Default::default() }
    };
    v1::CreateFeatureGroupRequest {
        name: put.feature_group.clone(),
        record_identifier_feature: put.record[0].name.clone(),
        event_time_feature: "at".to_owned(),
        features: put.record.iter().map(feature).collect(),
        ..crate::data::feature_group()
    }
}
