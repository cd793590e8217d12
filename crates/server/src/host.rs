//! The name of the host, as seeds, reports and traces have it.

/// The name of this machine or container; empty if the system does not tell it.
pub(crate) fn hostname() -> String {
    sysinfo::System::host_name().unwrap_or_default()
}
