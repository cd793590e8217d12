//! Logging, the logging of panics, traces, and the metrics of the process.
//!
//! Logs go to standard error, because standard output is for the results of commands. Each role adds its own metrics to
//! the registry that [`registry`] creates.

mod repeated_warnings;
pub(crate) mod traces;

use std::io::IsTerminal;
use std::panic;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use granary_runtime::{MemoryUse, Runtime};
use granary_types::invariants;
use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};
use tracing_subscriber::EnvFilter;

use crate::config::LogFormat;
use granary_store::disk::disk_space;
use repeated_warnings::RepeatedWarnings;

/// Hides information that libraries log about their internals. The user's directives override this.
///
/// openraft warns of every message that does not arrive, a hundred lines for each restart of a node, and logs as errors
/// that a group was stopped. Metrics and `granary status` show unreachable nodes, and the supervisor logs failures.
/// Delta's kernel logs each error that it returns, also those that are expected when a purge deletes files of the log,
/// and delta-rs logs as an error each commit that another commit has overtaken, which Granary repeats.
const LIBRARY_FILTER: &str = "openraft=error,openraft::raft=off,openraft::core::heartbeat=off,chunked_wal=warn,\
                              raft_log=warn,h2=warn,hyper_util=warn,buoyant_kernel=off,deltalake_core=warn,\
                              deltalake_core::kernel::transaction=off,object_store=warn";

/// Keeps the audit log on whatever the level of the log is.
const AUDIT_FILTER: &str = "audit=info";

/// Starts logging to standard error, panics included. Can be called once for each process.
///
/// # Errors
/// When the directives cannot be parsed, or logging was already started.
pub(crate) fn init(filter: &str, format: LogFormat) -> anyhow::Result<()> {
    let filter = EnvFilter::try_new(format!("{LIBRARY_FILTER},{AUDIT_FILTER},{filter}")).map_err(|error| {
        granary_types::Error::invalid(format!("log.filter: {filter:?} is not a list of directives: {error}"))
    })?;
    let colours = std::io::stderr().is_terminal();
    let lines = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_ansi(colours);
    let runtime = Runtime::system();
    let started = match format {
        LogFormat::Text => {
            lines.map_event_format(|format| RepeatedWarnings::new(format.with_ansi(colours), runtime)).try_init()
        }
        LogFormat::Json => lines.json().map_event_format(|format| RepeatedWarnings::new(format, runtime)).try_init(),
    };
    started.map_err(|error| anyhow!(error)).context("start logging")?;
    log_panics();
    Ok(())
}

/// Logs panics of all threads with their source location.
fn log_panics() {
    panic::set_hook(Box::new(|info| {
        let message = info.payload_as_str().unwrap_or("no message");
        let location = info.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current().name().unwrap_or("unnamed").to_owned();
        let backtrace = std::backtrace::Backtrace::capture();
        tracing::error!(message, location, thread, %backtrace, "panic");
    }));
}

/// Creates a registry with the metrics of the process: start time, version, violated invariants.
///
/// # Errors
/// When a name is registered twice, which does not happen.
pub(crate) fn registry(runtime: &Runtime) -> anyhow::Result<Registry> {
    let registry = Registry::new();
    let mut options = Opts::new("granary_process_start_time_seconds", "Unix time at which the process started");
    // A pod that replaces another pod of the same name gets a series of its own, so that only crashes count as restarts.
    if let Ok(uid) = std::env::var("POD_UID") {
        options = options.const_label("pod_uid", uid);
    }
    let started = IntGauge::with_opts(options)?;
    started.set(runtime.now_micros() / 1_000_000);
    registry.register(Box::new(started))?;
    let build = IntGaugeVec::new(
        Opts::new("granary_build_info", "The version of the process, as a label; always 1"),
        &["version"],
    )?;
    build.with_label_values(&[env!("CARGO_PKG_VERSION")]).set(1);
    registry.register(Box::new(build))?;
    registry.register(Box::new(InvariantViolations::new()?))?;
    Ok(registry)
}

/// Adds the name of a node's machine. Fails only if the gauge's name is taken.
pub(crate) fn register_machine(registry: &Registry, machine: &str) -> anyhow::Result<()> {
    let options = Opts::new("granary_node_machine_info", "The value of node.machine, as a label; always 1");
    let info = IntGauge::with_opts(options.const_label("machine", machine))?;
    info.set(1);
    Ok(registry.register(Box::new(info))?)
}

/// Adds the size and the free space of the disk that `directory` is on.
///
/// # Errors
/// When the names are taken, which does not happen.
pub(crate) fn register_disk_space(registry: &Registry, directory: PathBuf) -> anyhow::Result<()> {
    let size = IntGauge::new("granary_node_disk_size_bytes", "Size of the disk with the data directory")?;
    let free = IntGauge::new("granary_node_disk_free_bytes", "Free space on the disk with the data directory")?;
    Ok(registry.register(Box::new(DiskSpace { directory, size, free }))?)
}

struct DiskSpace {
    directory: PathBuf,
    size: IntGauge,
    free: IntGauge,
}

impl Collector for DiskSpace {
    fn desc(&self) -> Vec<&Desc> {
        [self.size.desc(), self.free.desc()].concat()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        // No values are better than old ones.
        let Some((size, free)) = disk_space(&self.directory) else { return Vec::new() };
        self.size.set(size);
        self.free.set(free);
        [self.size.collect(), self.free.collect()].concat()
    }
}

/// Adds the memory that the process uses, and its limit.
///
/// # Errors
/// When the names are taken, which does not happen.
pub(crate) fn register_memory(registry: &Registry, memory: MemoryUse) -> anyhow::Result<()> {
    let used = "Memory of the process, without files that the kernel caches";
    let limit = "Memory that the process may use: that of its container, of memory.limit, or of the machine";
    let used = IntGauge::new("granary_process_memory_bytes", used)?;
    let limit = IntGauge::new("granary_process_memory_limit_bytes", limit)?;
    let help = "Memory that the process has freed, and returns to the kernel within about a second";
    let freed = Box::new(|| crate::allocator::freed_bytes() as f64);
    registry.register(Box::new(prometheus::PullingGauge::new("granary_process_freed_memory_bytes", help, freed)?))?;
    Ok(registry.register(Box::new(MemoryMetrics { memory, used, limit }))?)
}

struct MemoryMetrics {
    memory: MemoryUse,
    used: IntGauge,
    limit: IntGauge,
}

impl Collector for MemoryMetrics {
    fn desc(&self) -> Vec<&Desc> {
        [self.used.desc(), self.limit.desc()].concat()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let bytes = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        self.used.set(bytes(self.memory.used_bytes()));
        self.limit.set(bytes(self.memory.limit_bytes()));
        [self.used.collect(), self.limit.collect()].concat()
    }
}

/// `granary_invariant_violations_total{invariant}`. A value above 0 means a bug or damaged data, and needs an alert.
struct InvariantViolations {
    counter: IntCounterVec,
}

impl InvariantViolations {
    fn new() -> Result<Self, prometheus::Error> {
        let options = Opts::new("granary_invariant_violations_total", "Detected violations of an invariant; must be 0");
        Ok(Self { counter: IntCounterVec::new(options, &["invariant"])? })
    }
}

impl Collector for InvariantViolations {
    fn desc(&self) -> Vec<&Desc> {
        self.counter.desc()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        for (id, count) in invariants::violations() {
            // The counts are kept in a crate without a metrics library, and copied here.
            let counter = self.counter.with_label_values(&[id]);
            counter.inc_by(count.saturating_sub(counter.get()));
        }
        self.counter.collect()
    }
}

#[cfg(test)]
mod tests {
    use prometheus::{Encoder, TextEncoder};

    use super::*;

    #[test]
    fn every_invariant_is_exported() {
        let registry = registry(&Runtime::system()).expect("names are unique");
        let mut text = Vec::new();
        TextEncoder::new().encode(&registry.gather(), &mut text).expect("encoded");
        let text = String::from_utf8(text).expect("UTF-8");
        for invariant in invariants::Invariant::ALL {
            let line = format!("granary_invariant_violations_total{{invariant=\"{}\"}} 0", invariant.id());
            assert!(text.contains(&line), "{line} is missing in:\n{text}");
        }
        assert!(text.contains("granary_build_info{version=") && text.contains("granary_process_start_time_seconds 1"));
    }
}
