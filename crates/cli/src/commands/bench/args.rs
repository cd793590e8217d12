//! The flags of `granary bench`.

use std::time::Duration;

use clap::{Args, ValueEnum};
use granary_loadgen::keys::Skew;
use granary_loadgen::schedule::Gaps;
use granary_loadgen::store::ReadApi;
use granary_loadgen::workload::Workload;
use granary_server::config::units::parse_duration;

use super::super::consistency::ConsistencyArg;

const MORE: &str = "\
Latency is measured from the scheduled time of an operation, not from the time it was sent, so that a stall counts for
all operations that were due during it. --in-flight waits for responses instead, and measures the maximum throughput.
Responses are checked for their records and numbers of features.

Examples:
  granary bench --list
  granary bench W1 --own --rate 500
  granary bench W2 --endpoint http://10.0.0.7:7460 --rate 2000 --processes 4 --scale 0.1 --duration 5m
  granary bench W6 --in-flight 64 --output json";

#[derive(Debug, Args)]
#[command(after_help = MORE, args_override_self = true)]
pub(crate) struct BenchArgs {
    /// The workload: W1 to W7, or W11
    #[arg(required_unless_present = "list", value_parser = parse_workload)]
    pub(crate) workload: Option<Workload>,
    /// List the workloads with their sizes
    #[arg(long)]
    pub(crate) list: bool,
    /// Operations per second, by a fixed schedule [default: depends on the workload]
    #[arg(long, value_parser = parse_positive, conflicts_with = "in_flight")]
    pub(crate) rate: Option<f64>,
    /// Keep this number of operations in flight instead, to measure the maximum throughput
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(crate) in_flight: Option<u32>,
    /// Duration of the measurement
    #[arg(long, value_parser = parse_duration, default_value = "30s", value_name = "TIME")]
    pub(crate) duration: Duration,
    /// Duration of the load before the measurement
    #[arg(long, value_parser = parse_duration, default_value = "5s", value_name = "TIME")]
    pub(crate) warmup: Duration,
    /// Seed of the schedule, the keys and the values
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Number of entities as a share of the full size [default: about 10,000 in the largest group]
    #[arg(long, value_parser = parse_positive)]
    pub(crate) scale: Option<f64>,
    /// Distribution of the keys: uniform or zipf:EXPONENT [default: depends on the workload]
    #[arg(long, value_parser = parse_skew)]
    pub(crate) keys: Option<Skew>,
    /// Records in the largest part of a read [default: depends on the workload]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub(crate) records: Option<u64>,
    /// Share of reads among the operations [default: depends on the workload]
    #[arg(long, value_parser = parse_share, value_name = "SHARE")]
    pub(crate) read_share: Option<f64>,
    /// Only for W7: records written per second in the storm; the burst writes five times as many
    #[arg(long, value_parser = parse_positive, default_value = "1000", value_name = "RATE")]
    pub(crate) write_rate: f64,
    /// Distribution of the times between operations
    #[arg(long, value_enum, default_value_t)]
    pub(crate) gaps: GapsArg,
    /// Latency up to which a read counts as good [default: depends on the workload]
    #[arg(long, value_parser = parse_duration, value_name = "TIME")]
    pub(crate) bound: Option<Duration>,
    /// Timeout of an operation
    #[arg(long, value_parser = parse_duration, default_value = "10s", value_name = "TIME")]
    pub(crate) deadline: Duration,
    /// With a schedule: limit of operations in flight in each process. As many more are queued, and others are dropped
    #[arg(
        long,
        default_value_t = 4_096,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u32).range(1..=65_536)
    )]
    pub(crate) in_flight_max: u32,
    /// Consistency of reads: linearizable, session:TOKEN, bounded:TIME or eventual
    #[arg(long, default_value = "linearizable")]
    pub(crate) consistency: ConsistencyArg,
    /// API of the reads
    #[arg(long, value_enum, default_value_t)]
    pub(crate) shape: ShapeArg,
    /// Number of client processes, which share the rate
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(crate) processes: u32,
    /// Number of connections of each process
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub(crate) connections: u32,
    /// Whether to put the records that the workload reads
    #[arg(long, value_enum, default_value_t)]
    pub(crate) load: LoadArg,
    /// Prefix of the names of the feature groups
    #[arg(long, default_value = "bench")]
    pub(crate) prefix: String,
    /// Start `granary dev` in a temporary directory for this benchmark, instead of using --endpoint
    #[arg(long)]
    pub(crate) own: bool,
    /// Index of this client process, and the start time of all of them in Unix nanoseconds
    #[arg(long, hide = true, value_parser = parse_child)]
    pub(crate) child: Option<ChildArg>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum GapsArg {
    /// As from many independent callers
    #[default]
    Poisson,
    /// All equal
    Even,
}

impl GapsArg {
    pub(super) fn gaps(self) -> Gaps {
        match self {
            Self::Poisson => Gaps::Poisson,
            Self::Even => Gaps::Even,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum ShapeArg {
    /// GetFeatures, with a typed list for each feature
    #[default]
    Columns,
    /// The same through a feature service, such as bench-W1, which is created if it is missing
    Service,
    /// BatchGetRecord, with names and texts for each record
    Records,
}

impl ShapeArg {
    pub(super) fn read_api(self) -> ReadApi {
        match self {
            Self::Columns => ReadApi::Columns,
            Self::Service => ReadApi::Service,
            Self::Records => ReadApi::Records,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Columns => "columns",
            Self::Service => "service",
            Self::Records => "records",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum LoadArg {
    /// Put the records that are missing
    #[default]
    Auto,
    /// Put the records that are missing, without a measurement
    Only,
    /// Put no records
    Skip,
}

/// One of several processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ChildArg {
    pub(super) index: u32,
    pub(super) starts_at_nanos: u64,
}

fn parse_child(text: &str) -> Result<ChildArg, String> {
    let parts = text.split_once('@').and_then(|(index, at)| Some((index.parse().ok()?, at.parse().ok()?)));
    let (index, starts_at_nanos) = parts.ok_or("expected INDEX@NANOSECONDS")?;
    Ok(ChildArg { index, starts_at_nanos })
}

fn parse_workload(text: &str) -> Result<Workload, String> {
    let ids = || Workload::all().iter().map(|workload| workload.id).collect::<Vec<_>>().join(", ");
    Workload::find(text).ok_or_else(|| format!("unknown workload, expected one of {}", ids()))
}

fn parse_positive(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number: &f64| number.is_finite() && *number > 0.0);
    number.ok_or_else(|| "expected a number above 0".to_owned())
}

fn parse_share(text: &str) -> Result<f64, String> {
    let share = text.parse().ok().filter(|share| (0.0..=1.0).contains(share));
    share.ok_or_else(|| "expected a share from 0 to 1".to_owned())
}

fn parse_skew(text: &str) -> Result<Skew, String> {
    match text.split_once(':') {
        None if text == "uniform" => Ok(Skew::Uniform),
        Some(("zipf", exponent)) => parse_positive(exponent).map(Skew::Zipf),
        _ => Err("expected uniform, or zipf:EXPONENT such as zipf:0.99".to_owned()),
    }
}

/// The text that [`parse_skew`] parses.
pub(super) fn show_skew(skew: Skew) -> String {
    match skew {
        Skew::Uniform => "uniform".to_owned(),
        Skew::Zipf(exponent) => format!("zipf:{exponent}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skews_are_parsed_and_printed() {
        for text in ["uniform", "zipf:0.99", "zipf:1"] {
            assert_eq!(parse_skew(text).map(show_skew), Ok(text.to_owned()));
        }
        for text in ["", "zipf", "zipf:", "zipf:-1", "zipf:NaN", "uniform:1", "normal"] {
            assert!(parse_skew(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for text in ["0", "-1", "inf", "NaN", "", "x"] {
            assert!(parse_positive(text).is_err(), "{text:?} was accepted");
        }
        assert!(parse_share("1.01").is_err() && parse_share("1").is_ok() && parse_share("0").is_ok());
        assert!(parse_workload("W8").is_err() && parse_workload("w11").is_ok());
        assert_eq!(parse_child("3@17"), Ok(ChildArg { index: 3, starts_at_nanos: 17 }));
    }
}
