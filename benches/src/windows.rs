//! Measures feature views and expressions online: ten features over five windows, against stored features, against
//! Redis with sorted sets and Lua, and against PostgreSQL with a covering index. `benches/windows` measures training
//! sets.

mod events;
mod peers;
mod views;

use std::fmt::Write;
use std::path::Path;
use std::time::Duration;

use crate::closed_loop::Measurement;
use crate::options::SystemOptions;
use peers::{Postgres, SortedSets};
use views::Views;

/// The names and the values of one round. A name that starts with "bar" is a ratio.
type Figures = Vec<(String, f64)>;

/// Each rate of puts is measured once, for the interval of checkpoints. A shorter time may miss their work.
const PUT_DURATION: Duration = Duration::from_secs(30);

/// Measures reads and latencies in each round, and returns a table of the medians.
pub(crate) async fn run(
    options: &SystemOptions,
    program: &Path,
    rounds: u32,
    duration: Duration,
) -> anyhow::Result<String> {
    let views = Views::start(options, program).await?;
    let (redis, postgres) = (SortedSets::start(options).await?, Postgres::start(options).await?);
    let mut all = Vec::new();
    for _ in 0..rounds {
        all.push(reads(&views, &redis, &postgres, duration).await?);
    }
    // Writes come last, because the offline store and the repairs have work for a while afterwards.
    let (puts, full_load) = puts(&views).await?;
    for figures in &mut all {
        figures.extend(latencies(&views, full_load / 5.0, duration).await?);
        figures.extend(puts.iter().cloned());
    }
    let mut table = "| figure | median | least | most |\n|---|---|---|---|\n".to_owned();
    for (index, (name, _)) in all[0].iter().enumerate() {
        let mut values: Vec<f64> = all.iter().map(|figures| figures[index].1).collect();
        values.sort_by(f64::total_cmp);
        writeln!(
            table,
            "| {name} | {:.2} | {:.2} | {:.2} |",
            values[values.len() / 2],
            values[0],
            values[values.len() - 1]
        )?;
    }
    Ok(table)
}

fn note(figures: &mut Figures, name: &str, value: f64) -> f64 {
    eprintln!("  {name}: {value:.2}");
    figures.push((name.to_owned(), value));
    value
}

async fn reads(views: &Views, redis: &SortedSets, postgres: &Postgres, duration: Duration) -> anyhow::Result<Figures> {
    let mut figures = Figures::new();
    let mut note = |name, value| note(&mut figures, name, value);
    let redis = note("Redis, 100 entities, reads/s", redis.read(duration).await?);
    let postgres = note("PostgreSQL, 100 entities, reads/s", postgres.read(duration).await?);
    let view = note("view, 100 entities, reads/s", views.read_many("windows", duration).await?);
    let computed = note("view and five expressions, reads/s", views.read_many("expressions", duration).await?);
    let stored = note("ten stored features, reads/s", views.read_many("stored", duration).await?);
    let small = note("one entity of 30 events, reads/s", views.read_one(0, duration).await?);
    let large = note("one entity of a million events, reads/s", views.read_one(events::LARGE_ENTITY, duration).await?);
    note("bar: rate against the faster peer, at least 3", view / redis.max(postgres));
    note("bar: cost against stored features, at most 1.5", stored / view);
    note("bar: cost of the large entity, at most 3", small / large);
    note("bar: cost with expressions, at most 1.15", view / computed);
    Ok(figures)
}

/// Also returns the rate of single puts with one view.
async fn puts(views: &Views) -> anyhow::Result<(Figures, f64)> {
    let mut figures = Figures::new();
    let mut note = |name: &str, value| note(&mut figures, name, value);
    let mut rates = [0.0; 3];
    for (what, batch) in [("batches of 100", 100), ("single puts", 1)] {
        for (count, rate) in rates.iter_mut().enumerate() {
            *rate = note(&format!("{what}, {count} views, records/s"), views.put(count, batch, PUT_DURATION).await?);
        }
        note(&format!("bar: {what} with one view, at least 0.55"), rates[1] / rates[0]);
        note(&format!("bar: {what} with two views, at least 0.4"), rates[2] / rates[0]);
    }
    Ok((figures, rates[1]))
}

async fn latencies(views: &Views, per_second: f64, duration: Duration) -> anyhow::Result<Figures> {
    let mut figures = Figures::new();
    let mut note = |name, value| note(&mut figures, name, value);
    let p99_ms = |it: &Measurement| it.latencies.quantile(0.99).unwrap_or_default().as_secs_f64() * 1e3;
    let latencies = views.put_and_wait(per_second, duration).await?;
    let put = note("put at a fifth of full load, p99 in ms", p99_ms(&latencies[0]));
    let readable = note("from put to readable, p99 in ms", p99_ms(&latencies[1]));
    note("bar: readable against put, at most 2.5", readable / put);
    Ok(figures)
}
