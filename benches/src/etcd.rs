//! Measures etcd: three members on loopback. Requests go to the leader, which is the fastest way.

use std::path::PathBuf;

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use tokio::process::Command;
use tonic::transport::Channel;

use crate::channels::Channels;
use crate::closed_loop::{Measurement, measure_calls};
use crate::data;
use crate::options::{Load, SystemOptions};
use crate::process::{Process, find, free_ports};
use crate::protos::etcd::kv_client::KvClient;
use crate::protos::etcd::maintenance_client::MaintenanceClient;
use crate::protos::etcd::{PutRequest, RangeRequest, StatusRequest};

const LOADERS: u64 = 64;

/// The operation to measure. Values are packed records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Op {
    /// A linearizable read.
    Get,
    Put,
}

/// The members, with connections to the leader.
#[derive(Debug)]
pub(crate) struct Etcd {
    members: Vec<Process>,
    leader: Channels,
    keys: u64,
}

impl Etcd {
    /// The installed program, if there is one.
    pub(crate) fn program() -> Option<PathBuf> {
        find("etcd")
    }

    /// Starts three members and stores all records.
    pub(crate) async fn start(options: &SystemOptions) -> anyhow::Result<Self> {
        let ports: [u16; 6] = free_ports()?;
        let url = |port: u16| format!("http://127.0.0.1:{port}");
        let (clients, peers) = ports.split_at(3);
        let cluster: Vec<_> = peers.iter().enumerate().map(|(n, port)| format!("etcd-{n}={}", url(*port))).collect();
        let mut members = Vec::new();
        for (n, (client, peer)) in clients.iter().zip(peers).enumerate() {
            let (name, client, peer) = (format!("etcd-{n}"), url(*client), url(*peer));
            let mut command = Command::new(Self::program().context("etcd is not installed")?);
            command.args(["--name", &name, "--data-dir", &name, "--initial-cluster", &cluster.join(",")]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            members.push(Process::start(&name, &options.directory, &mut command)?);
        }
        for (member, port) in members.iter_mut().zip(clients) {
            member.wait_until_ready(async || status(&url(*port)).await.map(drop)).await?;
        }
        let leading = try_join_all(clients.iter().map(|port| async { status(&url(*port)).await })).await?;
        let leader = clients.iter().zip(leading).find_map(|(port, leads)| leads.then_some(url(*port)));
        let leader = Channels::connect(leader.context("etcd has no leader")?, options.connections).await?;
        let etcd = Self { members, leader, keys: options.keys };
        try_join_all((0..LOADERS).map(|loader| etcd.load(loader))).await?;
        Ok(etcd)
    }

    async fn load(&self, first: u64) -> anyhow::Result<()> {
        let mut client = KvClient::new(self.leader.first());
        for key in (first..self.keys).step_by(usize::try_from(LOADERS)?) {
            client.put(put(key)).await?;
        }
        Ok(())
    }

    pub(crate) fn process_ids(&self) -> Vec<u32> {
        self.members.iter().map(Process::id).collect()
    }

    pub(crate) async fn measure(&self, op: Op, load: Load) -> anyhow::Result<Measurement> {
        let clients = self.leader.for_callers(load.in_flight).into_iter().map(KvClient::new).collect();
        let keys = self.keys;
        measure_calls(clients, load.duration, move |mut client, number| async move {
            let key = data::scattered_key(number, keys);
            match op {
                Op::Put => drop(client.put(put(key)).await?),
                Op::Get => {
                    let response = client.range(RangeRequest { key: data::identifier(key).into() }).await?.into_inner();
                    ensure!(response.kvs.len() == 1, "etcd is missing a record");
                }
            }
            Ok(client)
        })
        .await
    }
}

/// Whether the member at `url` is the leader. Fails until there is one.
async fn status(url: &str) -> anyhow::Result<bool> {
    let channel = Channel::from_shared(url.to_owned())?.tcp_nodelay(true).connect().await?;
    let status = MaintenanceClient::new(channel).status(StatusRequest {}).await?.into_inner();
    ensure!(status.leader != 0, "etcd has no leader yet");
    Ok(status.header.is_some_and(|header| header.member_id == status.leader))
}

fn put(key: u64) -> PutRequest {
    PutRequest { key: data::identifier(key).into(), value: Bytes::from(data::packed(key, 0)) }
}
