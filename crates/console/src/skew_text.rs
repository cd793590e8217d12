//! A report of skew in words, for the console and the command line.

use granary_proto::v1::{Skew, SkewReport};

use crate::format::{count, percent, time};

/// The header of [`skew_rows`].
pub const SKEW_COLUMNS: [&str; 4] = ["Feature", "Differs", "Why", "Example (log_id)"];

/// Such as "2.0% of 1,000 answers from … to … differ from a training set."
pub fn skew_summary(report: &SkewReport) -> String {
    let (total, period) = (
        report.total.clone().unwrap_or_default(),
        format!("from {} to {}", to_the_second(report.since_us), to_the_second(report.until_us)),
    );
    let sample = match total.compared_rows < report.logged_rows {
        true => format!(" They are a sample of {} logged answers.", count(report.logged_rows)),
        false => String::new(),
    };
    match (total.compared_rows, total.differing_rows) {
        (0, _) => format!("No answer {period} is in the log."),
        (rows, 0) => format!("All {} answers {period} have the values of a training set.{sample}", count(rows)),
        (rows, differing) => {
            let share = share(differing, &total);
            format!(
                "{} of {} answers ({share}) {period} differ from a training set.{sample}",
                count(differing),
                count(rows)
            )
        }
    }
}

/// A row for each feature that has differed, the most affected feature first.
pub fn skew_rows(report: &SkewReport) -> Vec<Vec<String>> {
    let mut features: Vec<_> = report.features.iter().filter(|feature| feature.differing_rows > 0).collect();
    features.sort_by_key(|feature| std::cmp::Reverse(feature.differing_rows));
    let row = |feature: &Skew| {
        let causes =
            feature.causes.iter().map(|it| format!("{} {}", it.cause.replace('_', " "), share(it.rows, feature)));
        let example = feature.causes.first().map(|it| it.example_log_id.clone()).unwrap_or_default();
        vec![
            feature.name.clone(),
            share(feature.differing_rows, feature),
            causes.collect::<Vec<_>>().join(", "),
            example,
        ]
    };
    features.into_iter().map(row).collect()
}

fn to_the_second(micros: i64) -> String {
    time(micros - micros.rem_euclid(1_000_000))
}

fn share(rows: u64, of: &Skew) -> String {
    percent(rows as f64 / of.compared_rows as f64)
}
