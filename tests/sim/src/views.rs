//! The load of a window view: writers, two repairs that race without a lease, and an observer. The oracle is brute
//! force over the table.
//!
//! | cards | what happens to their payments | what is checked |
//! |---|---|---|
//! | `added-*` | nothing | at every moment, a cell has exactly the events up to its shard's cursors (VW-1) |
//! | `retried` | they are put again | no payment ever counts twice |
//! | `changed-*` | they get other amounts and cards, or are deleted | after the last repair, the router serves what the table gives (VW-2) |

mod table;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use granary_offline_store::Warehouse;
use granary_proto::internal::view_request::Call;
use granary_proto::internal::{EntityCell, ReadCells};
use granary_proto::v1;
use granary_router::{DeleteCommand, GetCommand, PutCommand, ValueRef};
use granary_shard_client::ReplicaClient;
use granary_types::{Error, ErrorKind, FeatureGroup};
use granary_views::{Offsets, Repair, Source, SourceTable, TableEvent, ViewClient, is_after};
use granary_windows::{Cell, CellReader, Layout, RangeAggregates, SECOND};
use parking_lot::Mutex;

use self::table::{Files, Payments, Table};
use crate::cluster::{ClientHost, Cluster};
use crate::libc_overrides::EPOCH_SECONDS;
use crate::rng::Rng;
use crate::world::{CrashKind, MS, SEEDS, node_name};

/// So small that some large rows fill an outbox while forwarding is held.
pub(crate) const CHANGE_LOG_BUDGET_BYTES: u64 = 4 << 20;

const DEFINITION: &str = "CREATE FEATURE VIEW cards AS SELECT card, count(amount) OVER last ('10m', '3d') AS n, \
     sum(amount) OVER last ('10m', '3d') AS total, max(amount) OVER last ('10m', '3d') AS most FROM payments GROUP BY card";

/// The length and the hop of each window, in seconds.
const WINDOWS: [(i64, i64); 2] = [(600, 10), (3 * 86_400, 3_600)];

/// Whole numbers, whose sum as doubles depends on their order.
const AMOUNTS: [f64; 6] = [1.0, 3.0, 19.0, 250.0, 1e17, -1e17];

/// All events are before the start of the simulation.
const START: i64 = EPOCH_SECONDS.cast_signed();

const WRITERS: usize = 4;
const OBSERVED: [&str; 4] = ["added-0", "added-1", "added-2", "retried"];

/// The value of each aggregate of the view.
type Values = Vec<Option<f64>>;

/// What the tasks share.
pub(crate) struct Load {
    warehouse: Arc<Warehouse>,
    files: Files,
    created_at_ns: u64,
    /// Set at the end, when a rebuild would hide what other repairs have missed.
    avoids_rebuilds: AtomicBool,
    /// How many of the next puts have large rows.
    large_rows: AtomicUsize,
    is_stopped: AtomicBool,
    running: AtomicUsize,
    observations: Mutex<Vec<(&'static str, Offsets, Values)>>,
    failures: Mutex<Vec<String>>,
}

impl Load {
    /// Starts the tasks.
    pub(crate) fn start(cluster: &Cluster) -> Arc<Self> {
        let (files, avoids_rebuilds, large_rows, is_stopped, running, observations, failures) = Default::default();
        let created_at_ns = cluster.client_hosts[0].runtime.now_nanos() + 2_000 * MS;
        let load = Arc::new(Self {
            warehouse: Arc::clone(&cluster.warehouse),
            files,
            created_at_ns,
            avoids_rebuilds,
            large_rows,
            is_stopped,
            running,
            observations,
            failures,
        });
        for task in 0..WRITERS + 3 {
            let (load, host, rng) = (
                Arc::clone(&load),
                cluster.client_hosts[task % 3].clone(),
                cluster.world.rng.fork(&format!("view {task}")),
            );
            load.running.fetch_add(1, Ordering::SeqCst);
            cluster.world.run_on(&host.host.clone(), async move {
                match task {
                    ..WRITERS => Box::pin(load.write(&host, task, rng)).await,
                    WRITERS => Box::pin(load.observe(host)).await,
                    _ => Box::pin(load.repair(host, rng, if task % 2 == 0 { 800 } else { 7_000 })).await,
                }
                load.running.fetch_sub(1, Ordering::SeqCst);
            });
        }
        load
    }

    /// Runs without the usual faults, under which few repairs get to their end: perhaps a full outbox,
    /// rebuilds that race, and a replay of the logs onto cells that are ahead.
    pub(crate) fn begin(&self, cluster: &mut Cluster, overflows: bool) {
        cluster.world.net.hold_forwarding(cluster.world.now() + 2_000 * MS);
        run_for(cluster, 500);
        self.large_rows.store(if overflows { 30 } else { 0 }, Ordering::SeqCst);
        run_for(cluster, 6_500);
        for name in (1..=SEEDS).map(node_name) {
            cluster.world.crash(&name, CrashKind::Kill);
            cluster.start(&name);
        }
        run_for(cluster, 7_000);
    }

    /// Lets corrections reach the table before they reach the view, and stops the tasks.
    pub(crate) fn end(&self, cluster: &mut Cluster) {
        self.avoids_rebuilds.store(true, Ordering::SeqCst);
        run_for(cluster, 5_000);
        cluster.world.net.hold_forwarding(cluster.world.now() + 4_000 * MS);
        run_for(cluster, 6_000);
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    pub(crate) fn is_served(&self) -> Result<(), String> {
        if self.observations.lock().len() < 4 * OBSERVED.len() { Err("few cells were read".to_owned()) } else { Ok(()) }
    }

    pub(crate) fn has_stopped(&self) -> Result<(), String> {
        match self.running.load(Ordering::SeqCst) {
            0 => Ok(()),
            tasks => Err(format!("{tasks} tasks run")),
        }
    }

    pub(crate) fn failures(&self) -> Vec<String> {
        self.failures.lock().iter().take(5).cloned().collect()
    }

    /// Returns whether the load goes on.
    async fn pause(&self, host: &ClientHost, millis: u64) -> bool {
        host.runtime.sleep(Duration::from_millis(millis)).await;
        !self.is_stopped.load(Ordering::SeqCst)
    }

    async fn write(&self, host: &ClientHost, writer: usize, mut rng: Rng) {
        while host.router.create_feature_group(source()).await.is_err_and(|error| error.kind != ErrorKind::InUse) {
            self.pause(host, 200).await;
        }
        let (mut changeable, timeout) = (Vec::new(), Some(Duration::from_millis(200)));
        while self.pause(host, rng.between(10, 90)).await {
            let oldest = *rng.pick(&[900, 4 * 86_400]);
            let (mut id, mut at) = (format!("{writer}-{}", rng.next()), START - rng.between(1, oldest).cast_signed());
            let (mut card, amount, kind) = (format!("changed-{}", rng.below(150)), *rng.pick(&AMOUNTS), rng.below(100));
            match kind {
                ..60 => card = OBSERVED[(kind / 25) as usize].to_owned(),
                60..65 => (id, at, card) = (format!("retried-{kind}"), START - 1, "retried".to_owned()),
                88.. if !changeable.is_empty() => {
                    (id, at) = Clone::clone(rng.pick(&changeable[changeable.len().saturating_sub(4)..]))
                }
                _ => changeable.push((id.clone(), at)),
            }
            // The table says later which writes were applied.
            if kind >= 96 {
                let (group, event_time) = ("payments".to_owned(), at.to_string());
                let _ = host
                    .router
                    .delete_record(DeleteCommand {
                        group,
                        identifier: id,
                        event_time,
                        hard: false,
                        targets: None,
                        write_id: None,
                        timeout,
                    })
                    .await;
            } else {
                let is_large =
                    self.large_rows.try_update(Ordering::SeqCst, Ordering::SeqCst, |it| it.checked_sub(1)).is_ok();
                let padding = "x".repeat(if is_large { 100 << 10 } else { 0 });
                let values = [
                    ("id", id),
                    ("at", at.to_string()),
                    ("card", card),
                    ("amount", amount.to_string()),
                    ("padding", padding),
                ];
                let values = values.into_iter().map(|(name, text)| (name.to_owned(), text.into())).collect();
                let targets = Some(granary_types::Targets { online: false, offline: true });
                let _ = host
                    .router
                    .put(PutCommand {
                        group: "payments".to_owned(),
                        values,
                        targets,
                        ttl: None,
                        write_id: None,
                        timeout,
                    })
                    .await;
            }
        }
    }

    /// Creates the view when its source has some history.
    async fn view(&self, host: ClientHost) -> (Arc<FeatureGroup>, Payments) {
        while host.router.catalog().group("cards").is_none() {
            if host.runtime.now_nanos() >= self.created_at_ns {
                let _ = host.router.define(DEFINITION.to_owned()).await;
            }
            self.pause(&host, 200).await;
        }
        let [view, source] =
            ["cards", "payments"].map(|name| Arc::clone(host.router.catalog().group(name).expect("it exists")));
        let replicas = ReplicaClient::new(&host.runtime, host.catalog.clone(), Default::default(), Default::default());
        let layout = Layout::of(view.as_view().expect("a view"));
        (
            view,
            Payments {
                host,
                replicas,
                warehouse: Arc::clone(&self.warehouse),
                files: Arc::clone(&self.files),
                source,
                layout,
            },
        )
    }

    /// Runs rounds, and abandons some of them at any step.
    async fn repair(&self, host: ClientHost, mut rng: Rng, pause_ms_max: u64) {
        let (view, payments) = self.view(host).await;
        while self.pause(&payments.host, rng.between(100, pause_ms_max)).await {
            let rebuild = !self.avoids_rebuilds.load(Ordering::SeqCst) && rng.per_mille(700);
            let _ =
                tokio::time::timeout(Duration::from_millis(rng.between(100, 20_000)), round(&view, &payments, rebuild))
                    .await;
        }
    }

    async fn observe(&self, host: ClientHost) {
        let (view, payments) = self.view(host).await;
        while self.pause(&payments.host, 150).await {
            for card in OBSERVED {
                let _ = self.observe_card(&view, &payments, card).await;
            }
        }
    }

    async fn observe_card(&self, view: &FeatureGroup, payments: &Payments, card: &'static str) -> Result<(), Error> {
        let (slot, shard) = client(payments).locate(card.as_bytes())?;
        let cells = vec![EntityCell { slot, entity: card.into(), ..EntityCell::default() }];
        let response = client(payments).call(shard, view.id, Call::Read(ReadCells { cells })).await?;
        if let Some(state) = response.state.filter(|state| state.is_ready) {
            let (cell, mut values) =
                (Cell::decode(&payments.layout, &response.cells[0].cell).expect("a cell"), vec![None; 6]);
            CellReader::new(&payments.layout, 0..6)
                .read(&cell, START * SECOND, state.complete_from, &mut values)
                .expect("the cut-off is after all events");
            let values = values.iter().map(|value| value.as_ref().map(|value| number(value.into()))).collect();
            self.observations.lock().push((card, response.reply.unwrap_or_default().cursors, values));
        }
        Ok(())
    }

    /// Repairs the view once more, and compares everything with the table. Starts over if a delayed write arrives
    /// meanwhile.
    pub(crate) async fn check(self: Arc<Self>, host: ClientHost) {
        let (view, payments) = self.view(host).await;
        while Box::pin(self.try_check(&view, &payments)).await != Ok(true) {
            self.failures.lock().clear();
            self.pause(&payments.host, 200).await;
        }
    }

    async fn try_check(&self, view: &FeatureGroup, payments: &Payments) -> Result<bool, Error> {
        payments.wait_until_flushed().await?;
        let table = payments.table().await?;
        client(payments).wait_for_delivery(client(payments).shards()).await?;
        round(view, payments, false).await?;
        for card in OBSERVED {
            self.observe_card(view, payments, card).await?;
        }
        for (card, cursors, seen) in self.observations.lock().iter() {
            let expected = oracle(&table, card, START * SECOND, cursors);
            if *card != "retried" || seen[0] > expected[0] {
                self.compare(&format!("VW-1: the cell of {card} at the cursors {cursors:?}"), seen, &expected);
            }
        }
        for card in
            table.events.iter().flatten().filter_map(|row| Some(&row.payment.as_ref()?.0)).collect::<BTreeSet<_>>()
        {
            let command = GetCommand { group: view.name.clone(), identifier: card.clone(), ..GetCommand::default() };
            let record = payments.host.router.get(command).await?.expect("every entity has values");
            let served = view.value_features().map(|feature| record.get(&feature.name).map(number)).collect();
            self.compare(
                &format!("VW-2: {card}"),
                &served,
                &oracle(&table, card, record.event_time.nanos() as i64, &table.state().offsets),
            );
        }
        self.check_training(&table, &payments.layout).await?;
        payments.wait_until_flushed().await?;
        Ok(payments.table().await?.state() == table.state())
    }

    /// The aggregation of training sets, at cut-offs of which some are event times.
    async fn check_training(&self, table: &Table, layout: &Layout) -> Result<(), Error> {
        let cut_offs: Vec<_> = (START - 100..START).map(|seconds| seconds * SECOND).collect();
        let (mut all, lookups) = (RangeAggregates::new(layout, &cut_offs), 0..cut_offs.len());
        let mut add = |TableEvent { entity, event, .. }: TableEvent<'_>| {
            if entity == OBSERVED[0] {
                all.add(&lookups, &(i64::MIN..i64::MAX), &event)?;
            }
            Ok(())
        };
        table.events(i64::MIN, &mut add).await?;
        let columns: Vec<_> = all.finish().iter().map(|aggregate| aggregate.values(lookups.clone())).collect();
        for (row, cut_off) in cut_offs.into_iter().enumerate() {
            let computed =
                columns.iter().map(|column| column[row].as_ref().map(|value| number(value.into()))).collect();
            self.compare(
                &format!("VW-2: the training set at {cut_off}"),
                &computed,
                &oracle(table, OBSERVED[0], cut_off, &table.state().offsets),
            );
        }
        Ok(())
    }

    fn compare(&self, what: &str, seen: &Values, expected: &Values) {
        self.failures.lock().extend((seen != expected).then(|| format!("{what} has {seen:?}, and not {expected:?}")));
    }
}

fn run_for(cluster: &mut Cluster, millis: u64) {
    let until = cluster.world.now() + millis * MS;
    while cluster.world.now() < until {
        cluster.tick();
    }
}

fn source() -> v1::CreateFeatureGroupRequest {
    use v1::FeatureType::{Fractional, String};
    let features = [("id", String), ("at", Fractional), ("card", String), ("amount", Fractional), ("padding", String)];
    v1::CreateFeatureGroupRequest {
        name: "payments".to_owned(),
        features: features
            .map(|(name, kind)| v1::Feature { name: name.to_owned(), r#type: kind.into(), ..Default::default() })
            .into(),
        record_identifier_feature: "id".to_owned(),
        event_time_feature: "at".to_owned(),
        offline: Some(v1::OfflineConfig::default()),
        ..Default::default()
    }
}

fn client(Payments { host, replicas, .. }: &Payments) -> ViewClient<'_> {
    ViewClient { runtime: &host.runtime, replicas, catalog: host.router.catalog(), timeout: Duration::from_secs(3) }
}

/// With so little memory that a rebuild takes several scans.
async fn round(view: &FeatureGroup, payments: &Payments, rebuild: bool) -> Result<(), Error> {
    Box::pin(Repair::new(client(payments), view.id, view.as_view()?, payments, 48 << 10).round(rebuild)).await.map(drop)
}

fn number(value: ValueRef<'_>) -> f64 {
    value.text().parse().expect("a number")
}

/// The values of a card, from the rows up to some offsets.
fn oracle(table: &Table, card: &str, cut_off: i64, offsets: &Offsets) -> Values {
    let winners = table.events.iter().filter_map(|rows| rows.iter().find(|row| !is_after(row.position, offsets)));
    let own: Vec<_> = winners
        .filter_map(|row| Some((row.order.time, row.payment.as_ref().filter(|(own, _)| own == card)?.1 as i128)))
        .collect();
    let [short, long] = WINDOWS.map(|(length, hop)| {
        let window = (cut_off / SECOND - length) / hop * hop * SECOND..cut_off;
        let amounts = || own.iter().filter(|(time, _)| window.contains(time)).map(|(_, amount)| *amount);
        [Some(amounts().count() as i128), Some(amounts().sum()), amounts().max()]
    });
    short.into_iter().zip(long).flat_map(<[_; 2]>::from).map(|value| value.map(|value| value as f64)).collect()
}
