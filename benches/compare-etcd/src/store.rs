//! The stores that are compared.

pub mod access;
pub mod aspen;
pub mod etcd;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use etcd_client::Client;

use self::access::{Access, Accounts};
use crate::process::Process;

/// Time for three nodes to be one cluster, also under Valgrind.
const FORMING_TIMEOUT: Duration = Duration::from_secs(90);

const POLL: Duration = Duration::from_millis(50);

/// A store in the comparison. A number says how many threads each node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Store {
    Aspen(u16),
    /// Another build of Aspen.
    Baseline(u16),
    Etcd,
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Aspen(1) => write!(f, "Aspen"),
            Self::Aspen(threads) => write!(f, "Aspen, {threads} threads"),
            Self::Baseline(1) => write!(f, "baseline"),
            Self::Baseline(threads) => write!(f, "baseline, {threads} threads"),
            Self::Etcd => write!(f, "etcd"),
        }
    }
}

/// The operations of an administrator, on either store. A member is named by its endpoint.
#[expect(async_fn_in_trait, reason = "all futures run on one thread")]
pub trait Cluster {
    /// The database's file in a data directory.
    const STATE_FILE: &str;

    /// Puts in each transaction that fills the store.
    const FILL_PUTS: usize;

    /// What the load is put on.
    async fn nodes(&self) -> anyhow::Result<Nodes>;

    fn data_dir_of(&self, endpoint: &str) -> anyhow::Result<PathBuf>;

    /// Saves a backup with the store's own command. Returns its number of keys, if the command reports that.
    async fn back_up(&self, endpoint: &str, file: &Path) -> anyhow::Result<Option<u64>>;

    /// Starts a new member without a vote. It may not have caught up yet.
    async fn add_learner(&mut self) -> anyhow::Result<Learner>;

    async fn remove_member(&self, id: u64) -> anyhow::Result<()>;
}

/// An additional member, which ends with its handle.
pub struct Learner {
    pub id: u64,
    pub endpoint: String,
    pub data_dir: PathBuf,
    pub server: Process,
}

/// The running nodes of either store.
pub struct Nodes {
    /// The leader is first, so that a single request goes to the leader of either store.
    pub endpoints: Vec<String>,
    pub accounts: Accounts,
    pub pids: Vec<u32>,
    /// The longest time for which the store defers writing a change to its database.
    pub write_delay: Duration,
}

impl Nodes {
    async fn new(
        mut endpoints: Vec<String>,
        accounts: Accounts,
        pids: Vec<u32>,
        write_delay: Duration,
    ) -> anyhow::Result<Self> {
        let leader_at =
            until_ok("the cluster has a leader", || leader_at(&accounts.admin, &endpoints)).await?;
        endpoints.rotate_left(leader_at);
        Ok(Self { endpoints, accounts, pids, write_delay })
    }

    /// Opens one connection to each node, and waits until it serves a linearizable read.
    pub async fn connect(&self) -> anyhow::Result<Vec<Client>> {
        let mut clients = Vec::new();
        for endpoint in &self.endpoints {
            let client =
                until_ok("a node admits a client", || self.accounts.program.connect(endpoint)).await?;
            until_ok("a node serves", || async { Ok(client.kv_client().get("ready", None).await?) }).await?;
            clients.push(client);
        }
        Ok(clients)
    }
}

async fn leader_at(admin: &Access, endpoints: &[String]) -> anyhow::Result<usize> {
    for (at, endpoint) in endpoints.iter().enumerate() {
        let status = tokio::time::timeout(FORMING_TIMEOUT, admin.connect(endpoint).await?.status()).await??;
        if status.leader() == status.header().context("a status has no header")?.member_id() {
            return Ok(at);
        }
    }
    bail!("no node says that it leads")
}

/// Asks again until it succeeds, while a cluster forms.
pub(crate) async fn until_ok<T, F: Future<Output = anyhow::Result<T>>>(
    what: &str,
    ask: impl FnMut() -> F,
) -> anyhow::Result<T> {
    until_ok_within(FORMING_TIMEOUT, what, ask).await
}

/// Asks again until it succeeds.
async fn until_ok_within<T, F: Future<Output = anyhow::Result<T>>>(
    limit: Duration,
    what: &str,
    mut ask: impl FnMut() -> F,
) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        match ask().await {
            Ok(done) => return Ok(done),
            Err(error) if began.elapsed() >= limit => {
                return Err(anyhow!("{what}: not within {} s: {error:#}", limit.as_secs()));
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}
