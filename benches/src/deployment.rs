//! Starts the processes of a Granary cluster: `granary dev`, or a process for each role as the Helm chart does.

use std::path::Path;

use anyhow::Context;
use tokio::process::Command;

use crate::http;
use crate::options::SystemOptions;
use crate::process::{Process, free_ports};

/// Whether Granary has its offline store. Without it the driver starts the online server, with online-only groups.
pub(crate) const HAS_OFFLINE_STORE: bool = cfg!(feature = "offline");

/// The number of shards that the Helm chart installs.
pub(crate) fn default_shards() -> u32 {
    let values = include_str!("../../deploy/helm/granary/values.yaml");
    values.lines().find_map(|line| line.strip_prefix("  shards: ")?.parse().ok()).expect("the chart has cluster.shards")
}

/// A running cluster. Addresses are `host:port`.
#[derive(Debug)]
pub(crate) struct Deployment {
    pub(crate) processes: Vec<Process>,
    pub(crate) routers: Vec<String>,
    /// `None` for the online server.
    pub(crate) query: Option<String>,
}

/// How to start the processes of one cluster.
pub(crate) struct Launcher<'a> {
    pub(crate) options: &'a SystemOptions,
    pub(crate) program: &'a Path,
    /// The cluster's directory within that of the run.
    pub(crate) name: &'a str,
    /// As `KEY=VALUE`. A later setting replaces an earlier one.
    pub(crate) settings: Vec<String>,
}

impl Launcher<'_> {
    /// Starts three nodes, a router, a compactor and the query service in one process.
    pub(crate) async fn one_process(&self) -> anyhow::Result<Deployment> {
        let mut process = self.start("dev", &["dev", "--listen", "127.0.0.1:0", "--data-dir", self.name])?;
        // The process prints its address once every shard has a leader.
        let address = |line: &str| Some(line.split_once("http://")?.1.split_whitespace().next()?.to_owned());
        let address = process.wait_for_line(address).await?;
        Ok(Deployment {
            processes: vec![process],
            routers: vec![address.clone()],
            query: HAS_OFFLINE_STORE.then_some(address),
        })
    }

    /// Starts three nodes, two routers, a compactor and the query service, each in its own process.
    pub(crate) async fn separate_processes(&self) -> anyhow::Result<Deployment> {
        let addresses = free_ports::<11>()?.map(|port| format!("127.0.0.1:{port}"));
        let (nodes, routers, query, probes) = (&addresses[..3], &addresses[3..5], &addresses[5], &addresses[6..]);
        let offline = self.options.directory.join(self.name).join("offline");
        std::fs::create_dir_all(&offline).context("create the directory of the offline store")?;
        let (seeds, store, mut started) = (nodes.join(","), format!("file://{}", offline.display()), Vec::new());
        let mut start = |arguments: &[&str], probe: &str| {
            let name = format!("{}-{}", started.len(), arguments[0]);
            started.push((self.start(&name, &[arguments, &["--seeds", &seeds]].concat())?, probe.to_owned()));
            anyhow::Ok(())
        };
        for (number, (node, probe)) in nodes.iter().zip(probes).enumerate() {
            let directory = format!("{}/node-{number}", self.name);
            start(&["node", "--data-dir", &directory, "--listen", node, "--metrics", probe], probe)?;
        }
        for router in routers {
            start(&["router", "--listen", router], router)?;
        }
        if HAS_OFFLINE_STORE {
            start(&["compactor", "--object-store", &store, "--metrics", &probes[3]], &probes[3])?;
            start(&["query", "--listen", query, "--object-store", &store, "--metrics", &probes[4]], &probes[4])?;
        }
        for (process, probe) in &mut started {
            process.wait_until_ready(async || http::check_ready(probe).await).await?;
        }
        let processes = started.into_iter().map(|(process, _)| process).collect();
        Ok(Deployment { processes, routers: routers.to_vec(), query: HAS_OFFLINE_STORE.then(|| query.clone()) })
    }

    fn start(&self, role: &str, arguments: &[&str]) -> anyhow::Result<Process> {
        let mut command = Command::new(self.program);
        command.args(arguments).args(self.settings.iter().flat_map(|setting| ["--set", setting]));
        let mut process = Process::start(&format!("{}-{role}", self.name), &self.options.directory, &mut command)?;
        if self.options.stop_gracefully {
            process.stop_gracefully();
        }
        Ok(process)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_chart_installs_the_documented_default_number_of_shards() {
        let documented = format!("Only a restore changes it. Defaults to {},", default_shards());
        assert!(include_str!("../../docs/reference/config.md").contains(&documented));
    }
}
