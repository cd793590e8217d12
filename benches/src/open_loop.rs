//! Measures reads at a fixed rate, optionally under a write load. This shows the latency that callers see, while closed
//! loops show the maximum throughput.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::ensure;
use granary_loadgen::schedule::{Gaps, Phase};
use granary_loadgen::{
    Class, ClassResult, Failure, LiveCounts, Operation, Plan, SystemClock, Target, Window, run_open_loop,
};
use granary_proto::v1::ConsistencyLevel;

use crate::closed_loop::Measurement;
use crate::data;
use crate::options::Load;
use crate::requests::{Client, Puts, get_record, write};

/// Reads per second: few enough for any machine that can run a cluster.
const GETS_PER_SECOND: f64 = 1_000.0;
/// The time before the measurement, in which the queues of the writes reach their usual length.
const WARMUP: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(10);
/// The number of records in a batch.
pub(crate) const BATCH: u64 = 100;

/// Reads are operations of class 0, writes of class 1.
struct ScheduledCalls {
    client: Client,
    puts: Puts,
    /// The number of records in a write.
    batch: u64,
}

impl Target for ScheduledCalls {
    async fn call(&self, operation: Operation) -> Result<(), Failure> {
        let mut client = self.client.clone();
        if operation.class == 0 {
            let key = data::scattered_key(operation.number, self.puts.keys);
            let response = client.get_record(get_record(key, ConsistencyLevel::Linearizable)).await;
            return response
                .map_err(|_| Failure("get"))
                .and_then(|response| if response.get_ref().found { Ok(()) } else { Err(Failure("missing")) });
        }
        match self.batch {
            1 => client.put_record(self.puts.next_put()).await.map(drop).map_err(|_| Failure("put")),
            records => write(&mut client, self.puts.next_puts(records)).await.map_err(|_| Failure("write")),
        }
    }
}

/// Measures the latency of reads, counted from when each was due, while `records` per second are written,
/// `batch` in each call.
pub(crate) async fn measure(
    client: Client,
    puts: Puts,
    records: f64,
    batch: u64,
    load: Load,
) -> anyhow::Result<Measurement> {
    let classes = [("get", GETS_PER_SECOND), ("write", records / batch as f64)];
    Ok(measure_classes(ScheduledCalls { client, puts, batch }, &classes, load).await?.remove(0))
}

/// Measures each class of operations, which has a name and a rate per second.
pub(crate) async fn measure_classes(
    target: impl Target,
    classes: &[(&str, f64)],
    load: Load,
) -> anyhow::Result<Vec<Measurement>> {
    let (from, until) = (WARMUP, WARMUP + load.duration);
    let class = |&(name, per_second): &(&str, f64)| Class {
        name: name.to_owned(),
        bound: DEADLINE,
        deadline: DEADLINE,
        phases: vec![Phase { duration: until, per_second }],
        share: 0.0,
    };
    let plan = Plan {
        classes: classes.iter().map(class).collect(),
        windows: vec![Window { name: String::new(), from, until }],
        gaps: Gaps::Poisson,
        seed: 1,
        in_flight_max: load.in_flight,
        backlog_max: load.in_flight,
    };
    let (clock, live) = (SystemClock::starting_at(tokio::time::Instant::now()), Arc::new(LiveCounts::default()));
    let outcome = run_open_loop(clock, plan, Arc::new(target), Arc::clone(&live)).await;
    let causes =
        |it: &ClassResult| format!("{}: {} shed, {} timeouts, {:?}", it.class, it.shed, it.timeouts, it.errors);
    let causes = outcome.classes.iter().map(causes).collect::<Vec<_>>().join("; ");
    ensure!(live.failed() == 0, "{} of {} operations failed; after the warm-up: {causes}", live.failed(), live.ended());
    let measurement = |it: ClassResult| Measurement {
        per_second: it.rate(),
        calls: live.ended(),
        latencies: it.latency,
        longest_gap: Duration::ZERO,
    };
    Ok(outcome.classes.into_iter().map(measurement).collect())
}

/// Counts the files below `directory` that were written since then and have "snapshot" in their path.
pub(crate) fn count_snapshots_since(directory: &Path, since: SystemTime) -> usize {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => count_snapshots_since(&entry.path(), since),
            Ok(metadata) => {
                let written = metadata.modified().is_ok_and(|modified| modified >= since);
                usize::from(written && entry.path().to_string_lossy().contains("snapshot"))
            }
            Err(_) => 0,
        })
        .sum()
}
