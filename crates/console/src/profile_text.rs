//! The parts of a profile that the console and the command line put into the same words.

use granary_proto::v1::FeatureGroupProfile;

use crate::format::{count, counted, duration, percent, time};

/// The header of [`age_rows`].
pub const AGE_COLUMNS: [&str; 7] = ["Of", "Median age", "95%", "Oldest", "Not found", "Expired", "Computed from"];
const PERCENTILES: [usize; 3] = [50, 95, 100];

/// A sentence that says which puts a profile is about.
pub fn period(profile: &FeatureGroupProfile) -> String {
    let (subject, puts) = ("Written values, their drift and expectations are about", count(profile.recent_rows));
    match profile.written_since_us {
        Some(since_us) => format!("{subject} the {puts} puts since {}.", time(since_us)),
        None => format!("{subject} all {puts} puts."),
    }
}

/// A row for the online records, and one for each reader.
pub fn age_rows(profile: &FeatureGroupProfile, now_us: i64) -> Vec<Vec<String>> {
    let row = |name: String, ages: [Option<u64>; 3], shares: [String; 2], sample: String| {
        [name]
            .into_iter()
            .chain(ages.map(|age| age.map(duration).unwrap_or_default()))
            .chain(shares)
            .chain([sample])
            .collect()
    };
    let records = profile.records.iter().map(|records| {
        let sample = format!(
            "{} {} records",
            if records.is_sample { "a sample of" } else { "all" },
            count(records.sampled_records)
        );
        row(
            "online records".to_owned(),
            PERCENTILES.map(|it| records.age_seconds(it, now_us)),
            Default::default(),
            sample,
        )
    });
    let served = profile.served.iter().map(|served| {
        let ages = PERCENTILES.map(|it| served.age_percentiles_seconds.get(it).copied());
        let sample =
            format!("{} since {}", counted(served.sampled_reads as usize, "sampled read"), time(served.first_read_us));
        row(
            format!("served to {}", served.reader()),
            ages,
            [served.not_found_share, served.expired_share].map(percent),
            sample,
        )
    });
    records.chain(served).collect()
}
