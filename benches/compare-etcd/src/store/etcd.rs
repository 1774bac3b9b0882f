//! Three nodes of etcd.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use etcd_client::MemberAddOptions;
use tokio::process::Command;

use super::access::{Access, Accounts, enable_passwords};
use super::{Cluster, Learner, Nodes, until_ok};
use crate::process::{Process, free_port};

/// etcd commits to its database every 100 ms.
const WRITE_DELAY: Duration = Duration::from_millis(200);

/// The default of 2 GiB is less than some loads store.
const QUOTA_BYTES: u64 = 8 << 30;

/// With this flag, the members encrypt their traffic, as those of Aspen always do.
const PEER_TLS_FLAG: &str = "--peer-cert-file";

/// If gRPC shares a TLS port with HTTP, etcd serves it through Go's slower HTTP/2 server. This flag separates
/// them.
const HTTP_PORT_FLAG: &str = "--listen-client-http-urls";

/// The administrator's login must outlast the longest load, during which it sends nothing.
const LOGIN_TTL_S: u64 = 86_400;

/// The key is of the kind that Aspen's `auto_tls` has. etcd's own `--auto-tls` would choose the far slower
/// P-521.
const CERTIFICATE_ARGUMENTS: &str = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=etcd \
    -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out certificate.pem";

/// See the module.
pub struct EtcdCluster {
    launcher: Vec<String>,
    program: PathBuf,
    flags: Vec<String>,
    dir: PathBuf,
    peer_urls: Vec<String>,
    nodes: Vec<Process>,
    endpoints: Vec<String>,
    accounts: Accounts,
}

impl EtcdCluster {
    /// Starts the nodes, which are one cluster from the start. `flags` override the benchmark's own.
    pub async fn start(
        launcher: &[String],
        program: &Path,
        flags: &[String],
        dir: &Path,
    ) -> anyhow::Result<Self> {
        Self::start_with(launcher, program, flags, dir, Access::default()).await
    }

    /// Starts nodes that use TLS with their peers and clients, and require a login.
    pub async fn start_secured(launcher: &[String], program: &Path, dir: &Path) -> anyhow::Result<Self> {
        let help = Command::new(program).arg("--help").output().await?;
        ensure!(
            String::from_utf8_lossy(&[help.stdout, help.stderr].concat()).contains(HTTP_PORT_FLAG),
            "{} lacks {HTTP_PORT_FLAG}, which it needs to be fast with TLS. Name a newer etcd in ETCD, or add --plain",
            program.display()
        );
        let made =
            Command::new("openssl").args(CERTIFICATE_ARGUMENTS.split(' ')).current_dir(dir).output().await;
        let made = made.context("openssl does not start")?;
        ensure!(made.status.success(), "openssl failed: {}", String::from_utf8_lossy(&made.stderr));
        let certificate = dir.join("certificate.pem");
        let key = dir.join("key.pem");
        let flags = [
            format!("{PEER_TLS_FLAG}={}", certificate.display()),
            format!("--peer-key-file={}", key.display()),
            format!("--peer-trusted-ca-file={}", certificate.display()),
            format!("--cert-file={}", certificate.display()),
            format!("--key-file={}", key.display()),
            format!("{HTTP_PORT_FLAG}=https://127.0.0.1:0"),
            format!("--auth-token-ttl={LOGIN_TTL_S}"),
        ];
        let anonymous = Access::trusting(&std::fs::read_to_string(certificate)?);
        let mut cluster = Self::start_with(launcher, program, &flags, dir, anonymous.clone()).await?;
        cluster.accounts = enable_passwords(&anonymous, &cluster.nodes().await?.endpoints[0]).await?;
        for endpoint in &cluster.endpoints {
            let refuses = || async {
                let read = anonymous.connect(endpoint).await?.get("ready", None).await;
                ensure!(read.is_err(), "{endpoint} serves an anonymous client");
                Ok(())
            };
            until_ok("etcd requires a login", refuses).await?;
        }
        Ok(cluster)
    }

    async fn start_with(
        launcher: &[String],
        program: &Path,
        flags: &[String],
        dir: &Path,
        admin: Access,
    ) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut cluster = Self {
            launcher: launcher.to_vec(),
            program: program.to_owned(),
            flags: flags.to_vec(),
            dir: dir.to_owned(),
            peer_urls: vec![free_url(flags)?, free_url(flags)?, free_url(flags)?],
            nodes: Vec::new(),
            endpoints: Vec::new(),
            accounts: Accounts { admin, ..Accounts::default() },
        };
        for at in 0..cluster.peer_urls.len() {
            let (node, endpoint) = cluster.start_node(&cluster.peer_urls, at, "new")?;
            cluster.nodes.push(node);
            cluster.endpoints.push(endpoint);
        }
        for (endpoint, node) in cluster.endpoints.iter().zip(&cluster.nodes) {
            until_ok("etcd starts", || cluster.accounts.admin.connect(endpoint))
                .await
                .with_context(|| node.last_words())?;
        }
        Ok(cluster)
    }

    /// Starts one of these peers, and returns it with its endpoint.
    fn start_node(&self, peer_urls: &[String], at: usize, state: &str) -> anyhow::Result<(Process, String)> {
        let named: Vec<_> = peer_urls.iter().enumerate().map(|(at, url)| format!("n{at}={url}")).collect();
        let (peer_url, client_url) = (&peer_urls[at], free_url(&self.flags)?);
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
        Nodes::new(self.endpoints.clone(), self.accounts.clone(), pids, WRITE_DELAY).await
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
        let (at, peer_url) = (self.peer_urls.len(), free_url(&self.flags)?);
        let options = MemberAddOptions::new().with_is_learner();
        let added = self
            .accounts
            .admin
            .connect(&self.endpoints[0])
            .await?
            .member_add([peer_url.clone()], Some(options))
            .await?;
        let id = added.member().context("etcd does not name the new member")?.id();
        // The new node exits if it asks a member that has not applied the change yet.
        self.nodes().await?.connect().await?;
        let (server, endpoint) =
            self.start_node(&[&self.peer_urls[..], &[peer_url]].concat(), at, "existing")?;
        Ok(Learner { id, endpoint, data_dir: self.data_dir(at), server })
    }

    async fn remove_member(&self, id: u64) -> anyhow::Result<()> {
        self.accounts.admin.connect(&self.endpoints[0]).await?.member_remove(id).await?;
        Ok(())
    }
}

/// The members use TLS either with both their peers and their clients, or with neither.
fn free_url(flags: &[String]) -> anyhow::Result<String> {
    let scheme = if flags.iter().any(|flag| flag.starts_with(PEER_TLS_FLAG)) { "https" } else { "http" };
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
