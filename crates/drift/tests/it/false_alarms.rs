//! Counts the alarms on real columns in which nothing is wrong. The figures in `docs/guides/drift.md` are from
//!
//! ```sh
//! GRANARY_ROUNDS=100 cargo test -p granary-drift false_alarms -- --nocapture
//! ```

use std::sync::LazyLock;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::index::sample;

use crate::tables::Table;

static TABLES: LazyLock<[Table; 3]> = LazyLock::new(|| {
    [Table::read("flights", "tailnum"), Table::read("weather", "origin"), Table::read("planes", "tailnum")]
});

#[test]
fn random_halves_have_not_drifted() {
    let rounds: usize = std::env::var("GRANARY_ROUNDS").map_or(1, |it| it.parse().expect("a number"));
    let (mut random, mut in_all) = (StdRng::seed_from_u64(1), (0, 0));
    for (rows, draws) in [(300, 400), (1_000, 200), (3_000, 100), (20_000, 20), (100_000, 10)] {
        let (draws, mut alarms) = (draws * rounds, Vec::new());
        for table in TABLES.iter().filter(|table| table.rows.len() >= rows) {
            let mut counts = vec![0; table.columns.len()];
            for _ in 0..draws {
                let mut drawn = sample(&mut random, table.rows.len(), rows).into_vec();
                let (reference, current) = drawn.split_at_mut(rows / 2);
                counts
                    .iter_mut()
                    .zip(table.drifted(reference, current))
                    .for_each(|(count, it)| *count += usize::from(it));
            }
            alarms.extend(counts);
        }
        let (all, worst) = (alarms.iter().sum::<usize>(), *alarms.iter().max().expect("columns"));
        println!("rows={rows} draws={draws} columns={} alarms={all} of_worst_column={worst}", alarms.len());
        assert!(worst <= draws.div_ceil(1_000));
        in_all = (in_all.0 + all, in_all.1 + draws * alarms.len());
    }
    assert!(in_all.0 * 4_000 < in_all.1, "{in_all:?}");
}

/// Real weeks have storms and heat waves, so some do differ from all other weeks.
#[test]
fn few_weeks_differ_from_the_rest_of_their_year() {
    for table in &TABLES[..2] {
        let first_us = table.rows.iter().map(|row| row.time_us).min().expect("rows");
        let mut verdicts = Vec::new();
        for week in 0..52 {
            let is_current = |index: &usize| (table.rows[*index].time_us - first_us) / (7 * 86_400_000_000) == week;
            let (current, others): (Vec<_>, Vec<_>) = (0..table.rows.len()).partition(is_current);
            let mut reference: Vec<_> = others.iter().copied().step_by(others.len().div_ceil(50_000)).collect();
            verdicts.extend(table.drifted(&mut reference, &current));
        }
        let alarms = verdicts.iter().filter(|it| **it).count();
        println!("table={} comparisons={} alarms={alarms}", table.name, verdicts.len());
        assert!(alarms * 30 < verdicts.len());
    }
}
