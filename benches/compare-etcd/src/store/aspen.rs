//! Nodes of Aspen.

use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use aspen_model::limits::TXN_OPS_MAX_COUNT;
use tokio::process::Command;

use super::access::{Access, Accounts, ROOT, random_secret};
use super::{Cluster, Learner, Nodes, until_ok, until_ok_within};
use crate::process::{Process, free_port};

/// Time for a node to catch up with millions of keys.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(600);

/// The default checkpoint interval, and time for the checkpoint to begin.
const WRITE_DELAY: Duration = Duration::from_millis(5_200);

/// How nodes are started.
#[derive(Clone, Debug, clap::Args)]
pub struct Launch {
    /// The directory with aspen-node and aspen.
    #[arg(long = "aspen", value_name = "DIR")]
    pub programs: PathBuf,
    /// More flags for each aspen-node, separated by spaces.
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true)]
    pub node_flags: Option<String>,
    /// The command that each node is started through.
    #[arg(skip)]
    pub launcher: Vec<String>,
}

impl Launch {
    /// Starts a node, counted from 1, that keeps its data and its log in `dir`.
    fn start(&self, dir: &Path, number: usize, mut arguments: Vec<String>) -> anyhow::Result<Process> {
        arguments.push(format!("--data-dir={}", AspenCluster::data_dir(dir, number).display()));
        arguments.push("--log-filter=warn".to_owned());
        arguments.extend(self.node_flags.iter().flat_map(|flags| flags.split_whitespace()).map(String::from));
        let log = dir.join(format!("n{number}.log"));
        Process::launch(&self.launcher, &self.programs.join("aspen-node"), &arguments, log)
    }
}

/// Starts the cluster of `docs/operating/secured-cluster.md`: three members with one secret, and a program
/// with a client token. The members end with the returned handles.
pub async fn start_secured(launch: &Launch, dir: &Path) -> anyhow::Result<(Vec<Process>, Nodes)> {
    let secret_file = dir.join("cluster-secret");
    write_private(&secret_file, &random_secret()?)?;
    let secret_flag = format!("--cluster-secret-file={}", secret_file.display());
    // A member has the same port for UDP and TCP.
    let addresses = [free_port()?, free_port()?, free_port()?].map(|port| format!("127.0.0.1:{port}"));
    let mut servers = Vec::new();
    for (address, number) in addresses.iter().zip(1..) {
        let arguments = vec![
            format!("--initial-cluster={}", addresses.join(",")),
            secret_flag.clone(),
            "--auto-tls".to_owned(),
            format!("--http-addr={address}"),
            format!("--iroh-addr={address}"),
        ];
        servers.push(launch.start(dir, number, arguments)?);
    }
    let endpoints = Vec::from(addresses.map(|address| format!("https://{address}")));
    let accounts = admit_program(&launch.programs, dir, &secret_flag, &endpoints).await;
    let accounts = accounts.with_context(|| servers[0].last_words())?;
    let pids = servers.iter().map(Process::pid).collect::<anyhow::Result<_>>()?;
    Ok((servers, Nodes::new(endpoints, accounts, pids, WRITE_DELAY).await?))
}

/// Waits until all members vote, and adds the program's client.
async fn admit_program(
    programs: &Path,
    dir: &Path,
    secret_flag: &str,
    endpoints: &[String],
) -> anyhow::Result<Accounts> {
    let ca = output(programs, &["ca", secret_flag]).await;
    let ca = ca.context("cannot get the cluster's CA. A build without auto_tls needs --plain")?;
    let admin_token = output(programs, &["token", secret_flag]).await?;
    let anonymous = Access::trusting(&ca);
    let admin = anonymous.as_user(ROOT, admin_token.trim());
    let all_vote = || async {
        let list = admin.connect(&endpoints[0]).await?.member_list().await?;
        let voters = list.members().iter().filter(|member| !member.is_learner()).count();
        ensure!(voters == endpoints.len(), "only {voters} members vote");
        Ok(())
    };
    until_ok("the cluster forms", all_vote).await?;

    let (ca_file, token_file) = (dir.join("ca.pem"), dir.join("token"));
    std::fs::write(&ca_file, &ca)?;
    write_private(&token_file, &admin_token)?;
    let ca_flag = format!("--ca-cert={}", ca_file.display());
    let token_flag = format!("--token-file={}", token_file.display());
    let add = [&ca_flag, &token_flag, "client", "add", "app", "--token"];
    let token = until_ok("a client is added", || run(programs, &endpoints[0], &add)).await?;
    Ok(Accounts { admin, program: anonymous.as_user("app", token.trim()), user: None })
}

fn write_private(path: &Path, text: &str) -> std::io::Result<()> {
    File::options().write(true).create_new(true).mode(0o600).open(path)?.write_all(text.as_bytes())
}

/// A cluster without TLS or logins, whose nodes end with it.
pub struct AspenCluster {
    launch: Launch,
    dir: PathBuf,
    nodes: Vec<Node>,
    /// Learners that were added so far. A node ID is never used again.
    learners: usize,
}

struct Node {
    server: Process,
    http: String,
    ticket: String,
}

impl Node {
    fn endpoint(&self) -> String {
        format!("http://{}", self.http)
    }
}

impl AspenCluster {
    /// Starts three nodes and makes them one cluster.
    pub async fn start(launch: &Launch, dir: &Path) -> anyhow::Result<Self> {
        let mut cluster = Self::alone(launch, dir).await?;
        cluster.grow_to(3).await?;
        Ok(cluster)
    }

    /// Starts one node, which is a cluster of its own.
    pub async fn alone(launch: &Launch, dir: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let mut cluster =
            Self { launch: launch.clone(), dir: dir.to_owned(), nodes: Vec::new(), learners: 0 };
        let first = cluster.start_node(1).await?;
        cluster.nodes.push(first);
        Ok(cluster)
    }

    /// Adds nodes with a vote, one after another. Returns the longest that one took to catch up and get it.
    pub async fn grow_to(&mut self, count: usize) -> anyhow::Result<Duration> {
        let mut longest = Duration::ZERO;
        for number in self.nodes.len() + 1..=count {
            let node = self.start_node(number).await?;
            let ticket = node.ticket.clone();
            self.nodes.push(node);
            let began = Instant::now();
            let add = ["member", "add-learner", &ticket];
            until_ok("a node is added", || self.aspen(&add)).await?;
            // A vote is given to a node that has caught up, and to no other.
            let id = number.to_string();
            let promote = ["member", "promote", &id];
            until_ok_within(CATCH_UP_TIMEOUT, "a node gets its vote", || self.aspen(&promote)).await?;
            longest = longest.max(began.elapsed());
        }
        Ok(longest)
    }

    /// Kills a node, counted from 1, and starts it again. Returns the time until it serves.
    pub async fn crash(&mut self, number: usize) -> anyhow::Result<Duration> {
        self.nodes[number - 1].server.kill().await?;
        let began = Instant::now();
        self.nodes[number - 1] = self.start_node(number).await?;
        let addr = &self.nodes[number - 1].http;
        until_ok("the node serves", || run(&self.launch.programs, addr, &["status"])).await?;
        Ok(began.elapsed())
    }

    /// Stops the nodes in order, and leaves their data.
    pub async fn stop(self) -> anyhow::Result<()> {
        Process::stop_all(self.nodes.into_iter().map(|node| node.server)).await
    }

    /// Where a node, counted from 1, keeps its data.
    pub fn data_dir(dir: &Path, number: usize) -> PathBuf {
        dir.join(format!("n{number}"))
    }

    async fn start_node(&self, number: usize) -> anyhow::Result<Node> {
        let http = format!("127.0.0.1:{}", free_port()?);
        let mut arguments = vec![
            "--node-id".to_owned(),
            number.to_string(),
            "--http-addr".to_owned(),
            http.clone(),
            "--iroh-addr".to_owned(),
            "127.0.0.1:0".to_owned(),
        ];
        if let Some(first) = self.nodes.first().filter(|_| number > 1) {
            arguments.extend(["--peer".to_owned(), first.ticket.clone()]);
        }
        let server = self.launch.start(&self.dir, number, arguments)?;
        let ticket = until_ok("Aspen starts", || run(&self.launch.programs, &http, &["ticket"])).await;
        let ticket = ticket.with_context(|| server.last_words())?.trim().to_owned();
        Ok(Node { server, http, ticket })
    }

    async fn aspen(&self, arguments: &[&str]) -> anyhow::Result<String> {
        run(&self.launch.programs, &self.nodes[0].http, arguments).await
    }
}

impl Cluster for AspenCluster {
    const STATE_FILE: &str = "state.redb";
    const FILL_PUTS: usize = TXN_OPS_MAX_COUNT;

    async fn nodes(&self) -> anyhow::Result<Nodes> {
        let pids = self.nodes.iter().map(|node| node.server.pid()).collect::<anyhow::Result<_>>()?;
        Nodes::new(self.nodes.iter().map(Node::endpoint).collect(), Accounts::default(), pids, WRITE_DELAY)
            .await
    }

    fn data_dir_of(&self, endpoint: &str) -> anyhow::Result<PathBuf> {
        let at = self.nodes.iter().position(|node| node.endpoint() == endpoint);
        Ok(Self::data_dir(&self.dir, at.with_context(|| format!("no member is at {endpoint}"))? + 1))
    }

    async fn back_up(&self, endpoint: &str, file: &Path) -> anyhow::Result<Option<u64>> {
        let report =
            run(&self.launch.programs, endpoint, &["--json", "backup", &file.to_string_lossy()]).await?;
        let keys = serde_json::from_str::<serde_json::Value>(&report)?["keys"].as_u64();
        keys.with_context(|| format!("the backup's report has no number of keys: {report}")).map(Some)
    }

    async fn add_learner(&mut self) -> anyhow::Result<Learner> {
        self.learners += 1;
        let number = self.nodes.len() + self.learners;
        let node = self.start_node(number).await?;
        // The command gives up on a long transfer, which continues. Repeated for a member, it succeeds at
        // once.
        let add = ["member", "add-learner", &node.ticket];
        until_ok("a node is added", || self.aspen(&add)).await?;
        let data_dir = Self::data_dir(&self.dir, number);
        Ok(Learner { id: number as u64, endpoint: node.endpoint(), data_dir, server: node.server })
    }

    async fn remove_member(&self, id: u64) -> anyhow::Result<()> {
        self.aspen(&["member", "remove", &id.to_string()]).await.map(drop)
    }
}

/// Runs `aspen` against a node.
async fn run(programs: &Path, addr: &str, arguments: &[&str]) -> anyhow::Result<String> {
    output(programs, &[&["--addr", addr], arguments].concat()).await
}

/// Runs `aspen`, and returns its standard output.
pub(crate) async fn output(programs: &Path, arguments: &[&str]) -> anyhow::Result<String> {
    let mut aspen = Command::new(programs.join("aspen"));
    // Without a home it remembers no cluster, and so accepts a new one at a port of an earlier run.
    aspen.env_remove("HOME").env_remove("XDG_STATE_HOME");
    let output = aspen.args(arguments).kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
