//! Three nodes of etcd.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use etcd_client::MemberAddOptions;
use tokio::process::Command;

use super::{Cluster, Learner, Nodes, connect, until_ok};
use crate::process::{Process, free_port};

/// etcd commits to its database every 100 ms.
const WRITE_DELAY: Duration = Duration::from_millis(200);

/// The default of 2 GiB is less than some loads store.
const QUOTA_BYTES: u64 = 8 << 30;

/// With this flag, the members encrypt their traffic, as those of Aspen always do.
pub const PEER_TLS_FLAG: &str = "--peer-auto-tls";

/// See the module.
pub struct EtcdCluster {
    launcher: Vec<String>,
    program: PathBuf,
    flags: Vec<String>,
    dir: PathBuf,
    peer_urls: Vec<String>,
    nodes: Vec<Process>,
    endpoints: Vec<String>,
}

impl EtcdCluster {
    /// Starts the nodes, which are one cluster from the start. `flags` override the benchmark's own.
    pub async fn start(
        launcher: &[String],
        program: &Path,
        flags: &[String],
        dir: &Path,
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut cluster = Self {
            launcher: launcher.to_vec(),
            program: program.to_owned(),
            flags: flags.to_vec(),
            dir: dir.to_owned(),
            peer_urls: vec![free_peer_url(flags)?, free_peer_url(flags)?, free_peer_url(flags)?],
            nodes: Vec::new(),
            endpoints: Vec::new(),
        };
        for at in 0..cluster.peer_urls.len() {
            let (node, endpoint) = cluster.start_node(&cluster.peer_urls, at, "new")?;
            cluster.nodes.push(node);
            cluster.endpoints.push(endpoint);
        }
        for (endpoint, node) in cluster.endpoints.iter().zip(&cluster.nodes) {
            until_ok("etcd starts", || connect(endpoint)).await.with_context(|| node.last_words())?;
        }
        Ok(cluster)
    }

    /// Starts one of these peers, and returns it with its endpoint.
    fn start_node(&self, peer_urls: &[String], at: usize, state: &str) -> anyhow::Result<(Process, String)> {
        let named: Vec<_> = peer_urls.iter().enumerate().map(|(at, url)| format!("n{at}={url}")).collect();
        let (peer_url, client_url) = (&peer_urls[at], free_url()?);
        let mut arguments = vec![
            format!("--name=n{at}"),
            format!("--data-dir={}", self.data_dir(at).display()),
            format!("--listen-client-urls={client_url}"),
            format!("--advertise-client-urls={client_url}"),
            format!("--listen-peer-urls={peer_url}"),
            format!("--initial-advertise-peer-urls={peer_url}"),
            format!("--initial-cluster={}", named.join(",")),
            format!("--initial-cluster-state={state}"),
            format!("--quota-backend-bytes={QUOTA_BYTES}"),
            "--log-level=error".to_owned(),
        ];
        arguments.extend_from_slice(&self.flags);
        let log = self.dir.join(format!("n{at}.log"));
        Ok((Process::launch(&self.launcher, &self.program, &arguments, log)?, client_url))
    }

    fn data_dir(&self, at: usize) -> PathBuf {
        self.dir.join(format!("n{at}"))
    }
}

impl Cluster for EtcdCluster {
    const STATE_FILE: &str = "member/snap/db";

    /// etcd keeps at least 5,000 entries of its log in memory, whatever their size.
    const FILL_PUTS: usize = 16;

    async fn nodes(&self) -> anyhow::Result<Nodes> {
        let pids = self.nodes.iter().map(Process::pid).collect::<anyhow::Result<_>>()?;
        Nodes::new(self.endpoints.clone(), pids, WRITE_DELAY).await
    }

    fn data_dir_of(&self, endpoint: &str) -> anyhow::Result<PathBuf> {
        let at = self.endpoints.iter().position(|own| own == endpoint);
        Ok(self.data_dir(at.with_context(|| format!("no member is at {endpoint}"))?))
    }

    async fn back_up(&self, endpoint: &str, file: &Path) -> anyhow::Result<Option<u64>> {
        let arguments =
            ["--endpoints", endpoint, "snapshot", "save", &file.to_string_lossy()].map(String::from);
        Process::start(Path::new("etcdctl"), &arguments, self.dir.join("etcdctl.log"))?.finish().await?;
        Ok(None)
    }

    async fn add_learner(&mut self) -> anyhow::Result<Learner> {
        let (at, peer_url) = (self.peer_urls.len(), free_peer_url(&self.flags)?);
        let options = MemberAddOptions::new().with_is_learner();
        let added = connect(&self.endpoints[0]).await?.member_add([peer_url.clone()], Some(options)).await?;
        let id = added.member().context("etcd does not name the new member")?.id();
        // The new node exits if it asks a member that has not applied the change yet.
        self.nodes().await?.connect().await?;
        let (server, endpoint) =
            self.start_node(&[&self.peer_urls[..], &[peer_url]].concat(), at, "existing")?;
        Ok(Learner { id, endpoint, data_dir: self.data_dir(at), server })
    }

    async fn remove_member(&self, id: u64) -> anyhow::Result<()> {
        connect(&self.endpoints[0]).await?.member_remove(id).await?;
        Ok(())
    }
}

fn free_url() -> anyhow::Result<String> {
    Ok(format!("http://127.0.0.1:{}", free_port()?))
}

fn free_peer_url(flags: &[String]) -> anyhow::Result<String> {
    let scheme = if flags.iter().any(|flag| flag == PEER_TLS_FLAG) { "https" } else { "http" };
    Ok(format!("{scheme}://127.0.0.1:{}", free_port()?))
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
