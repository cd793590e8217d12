//! The names of the files in a Delta log.

use object_store::path::Path;

use crate::layout::name_of;

pub(crate) const LOG_DIRECTORY: &str = "_delta_log";

/// In the order of the files' names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LogFileKind {
    Checkpoint,
    Commit,
    Other,
}

/// What a file of any table's log is; `None` for other paths.
pub(crate) fn log_file_kind(path: &Path) -> Option<LogFileKind> {
    let (directory, name) = path.as_ref().rsplit_once('/')?;
    Some(parse_name(name).filter(|_| name_of(directory) == LOG_DIRECTORY)?.1)
}

pub(crate) fn parse_name(name: &str) -> Option<(u64, LogFileKind)> {
    let (version, extension) = name.split_once('.')?;
    let kind = match extension {
        "json" => LogFileKind::Commit,
        _ if extension.starts_with("checkpoint.") => LogFileKind::Checkpoint,
        _ => LogFileKind::Other,
    };
    Some((version.parse().ok()?, kind))
}
