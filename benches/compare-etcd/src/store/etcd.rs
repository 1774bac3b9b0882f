//! Three nodes of etcd.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use tokio::process::Command;

use super::{Nodes, connect, until_ok};
use crate::process::{Process, free_port};

/// etcd commits to its database every 100 ms.
const WRITE_DELAY: Duration = Duration::from_millis(200);

/// See the module.
pub struct EtcdCluster {
    nodes: Vec<Process>,
    endpoints: Vec<String>,
}

impl EtcdCluster {
    /// Starts the nodes, which are one cluster from the start.
    pub async fn start(launcher: &[String], program: &Path, dir: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let peer_urls = (0..3).map(|_| Ok(format!("http://127.0.0.1:{}", free_port()?)));
        let peer_urls = peer_urls.collect::<anyhow::Result<Vec<String>>>()?;
        let named = peer_urls.iter().enumerate().map(|(at, url)| format!("n{at}={url}"));
        let cluster = named.collect::<Vec<_>>().join(",");
        let (mut nodes, mut endpoints) = (Vec::new(), Vec::new());
        for (at, peer_url) in peer_urls.iter().enumerate() {
            let client_url = format!("http://127.0.0.1:{}", free_port()?);
            let arguments = [
                ("--name", format!("n{at}")),
                ("--data-dir", dir.join(format!("n{at}")).display().to_string()),
                ("--listen-client-urls", client_url.clone()),
                ("--advertise-client-urls", client_url.clone()),
                ("--listen-peer-urls", peer_url.clone()),
                ("--initial-advertise-peer-urls", peer_url.clone()),
                ("--initial-cluster", cluster.clone()),
                ("--initial-cluster-state", "new".to_owned()),
                ("--log-level", "error".to_owned()),
                // Its limit is 2 GB, which a long run on many keys reaches.
                ("--quota-backend-bytes", (8_u64 << 30).to_string()),
            ];
            let arguments: Vec<String> =
                arguments.into_iter().flat_map(|(flag, value)| [flag.to_owned(), value]).collect();
            nodes.push(Process::launch(launcher, program, &arguments, dir.join(format!("n{at}.log")))?);
            endpoints.push(client_url);
        }
        for (endpoint, node) in endpoints.iter().zip(&nodes) {
            until_ok("etcd starts", || connect(endpoint)).await.with_context(|| node.last_words())?;
        }
        Ok(Self { nodes, endpoints })
    }

    /// What the load is put on.
    pub async fn nodes(&self) -> anyhow::Result<Nodes> {
        let pids = self.nodes.iter().map(Process::pid).collect::<anyhow::Result<_>>()?;
        Nodes::new(self.endpoints.clone(), pids, WRITE_DELAY).await
    }
}

/// The version of the program, by its own account.
pub async fn version(program: &Path) -> anyhow::Result<String> {
    let output = Command::new(program).arg("--version").output().await;
    let output = output.with_context(|| format!("{} does not start", program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.lines().find_map(|line| line.strip_prefix("etcd Version: "));
    Ok(version
        .with_context(|| format!("{} --version names no version of etcd", program.display()))?
        .to_owned())
}
