//! Finds how much memory this process may use: the limit of its container, and the memory of the machine.

use std::fs;
use std::path::{Path, PathBuf};

use sysinfo::{MemoryRefreshKind, RefreshKind, System};

/// The memory that a process may use, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Limit {
    /// The lowest limit of the process's cgroups (a container, or a systemd unit with `MemoryMax`). The kernel kills
    /// the process beyond it.
    Container(u64),
    /// There is no such limit: the memory of the machine, which other processes use too.
    Machine(u64),
}

impl Limit {
    pub(super) fn detect() -> Self {
        let memory = RefreshKind::nothing().with_memory(MemoryRefreshKind::everything());
        let machine = System::new_with_specifics(memory).map_or(0, |system| system.total_memory());
        // Without a limit, cgroup v1 reports a number far beyond any memory.
        match cgroup_limit(Path::new("/proc/self/cgroup"), Path::new("/sys/fs/cgroup")) {
            Some(limit) if limit < machine || machine == 0 => Self::Container(limit),
            _ => Self::Machine(machine),
        }
    }
}

/// The lowest limit of the cgroups in `membership`, a file in the format of `/proc/self/cgroup`, and of those that they
/// are in. `mounted` is the directory at which the cgroups are mounted. `None` if there is no limit.
fn cgroup_limit(membership: &Path, mounted: &Path) -> Option<u64> {
    let membership = fs::read_to_string(membership).ok()?;
    let limits = membership.lines().filter_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let (controllers, path) = (parts.next()?, parts.next()?);
        let (roots, file) = match controllers {
            // Version 2, also if version 1 is mounted beside it.
            "" => ([mounted.to_owned(), mounted.join("unified")], "memory.max"),
            _ if controllers.split(',').any(|name| name == "memory") => {
                ([mounted.join("memory"), mounted.join(controllers)], "memory.limit_in_bytes")
            }
            _ => return None,
        };
        roots.iter().filter_map(|root| lowest_limit(root, path, file)).min()
    });
    limits.min()
}

/// The lowest limit of the cgroup at `path` below `root`, and of its ancestors. A container may see its own cgroup at
/// `root`, although `path` names it from the machine's point of view. Then nothing exists in between.
fn lowest_limit(root: &Path, path: &str, file: &str) -> Option<u64> {
    let path = PathBuf::from(path.trim_start_matches('/'));
    let limit = |cgroup: &Path| fs::read_to_string(root.join(cgroup).join(file)).ok()?.trim().parse().ok();
    path.ancestors().filter_map(limit).min()
}

/// The memory that this process itself uses, in bytes: its own pages, without cached files, which the kernel can drop.
/// `None` where the system does not say it.
pub(super) fn used_memory() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let field = |name: &str| -> Option<u64> {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()
    };
    Some((field("RssAnon:")? + field("RssShmem:").unwrap_or(0)) << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Creates the files of a machine, and returns the limit of a process with this membership there.
    fn limit(membership: &str, files: &[(&str, &str)]) -> Option<u64> {
        let machine = tempfile::tempdir().expect("created");
        let (own, mounted) = (machine.path().join("own"), machine.path().join("cgroup"));
        fs::write(&own, membership).expect("written");
        for (path, content) in files {
            let path = mounted.join(path);
            fs::create_dir_all(path.parent().expect("below the mount")).expect("created");
            fs::write(path, content).expect("written");
        }
        cgroup_limit(&own, &mounted)
    }

    #[test]
    fn lowest_limit_of_a_cgroup_and_its_ancestors_counts() {
        let v2 = [
            ("memory.max", "max\n"),
            ("pods/memory.max", "4000\n"),
            ("pods/granary/memory.max", "5000\n"),
            ("other/memory.max", "1\n"),
        ];
        assert_eq!(limit("0::/pods/granary\n", &v2), Some(4_000));
        assert_eq!(limit("0::/\n", &v2), None, "no limit");
        assert_eq!(limit("0::/\n", &[("memory.max", "5000\n")]), Some(5_000), "a container sees itself at the root");
        let v1 = [
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/docker/abc/memory.limit_in_bytes", "7000\n"),
        ];
        assert_eq!(limit("5:cpu,cpuacct:/docker/abc\n4:memory:/docker/abc\n0::/\n", &v1), Some(7_000));
        let in_container = [("memory/memory.limit_in_bytes", "7000\n")];
        assert_eq!(limit("4:memory:/docker/abc\n", &in_container), Some(7_000), "a path of the machine");
        assert_eq!(limit("", &v1), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn used_memory_includes_what_the_process_writes() {
        let before = used_memory().expect("the kernel has a status for each process");
        let written = std::hint::black_box(vec![1_u8; 64 << 20]);
        let after = used_memory().expect("the kernel has a status for each process");
        assert!(after >= before + (32 << 20), "{before} before and {after} after {} bytes were written", written.len());
    }
}
