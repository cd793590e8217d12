//! Prepares a process for a role: its logs, its limit of open files and its threads.

use granary_runtime::{Background, Runtime};
use tokio::runtime::Builder;

use crate::args::Role;
use crate::config::Config;
use crate::{roles, telemetry};

/// Hides the warnings of openraft, which are only about nodes that have not started yet.
const DEV_FILTER: &str = "info,openraft=error";

/// Runs a role until the process is asked to stop.
///
/// # Errors
/// When the role cannot start or continue.
pub fn run(role: Role, config: Config) -> anyhow::Result<()> {
    start_logging(&config, if matches!(role, Role::Dev(_)) { DEV_FILTER } else { &config.log.filter })?;
    with_server_runtime(async |runtime| roles::run(role, config, runtime).await)
}

/// Starts to log, with `default_filter` unless the configuration has a filter.
///
/// # Errors
/// When the filter cannot be parsed, or logging was already started.
pub fn start_logging(config: &Config, default_filter: &str) -> anyhow::Result<()> {
    let is_default = config.log.filter == Config::default().log.filter;
    telemetry::init(if is_default { default_filter } else { &config.log.filter }, config.log.format)
}

/// Runs `work` with the threads and the open files that a server needs.
///
/// # Errors
/// When the threads cannot be started, or `work` fails.
pub fn with_server_runtime(work: impl AsyncFnOnce(Runtime) -> anyhow::Result<()>) -> anyhow::Result<()> {
    let tokio_runtime = Builder::new_multi_thread().enable_all().build()?;
    allow_many_files();
    let background = Background::start()?;
    tokio_runtime.block_on(async { work(Runtime::system().with_background(&background)).await })
}

/// Raises the limit of open files. A node keeps each file of its Raft log open, and each
/// connection needs one, too. The initial limit is often 1,024, although the system allows many more.
fn allow_many_files() {
    const ENOUGH: u64 = 16_384;
    match rlimit::increase_nofile_limit(u64::MAX) {
        Ok(ENOUGH..) => {}
        Ok(most) => tracing::warn!(most, enough = ENOUGH, "the system allows few open files"),
        Err(error) => tracing::warn!(%error, "cannot raise the limit of open files"),
    }
}
