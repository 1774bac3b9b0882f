//! Measures loads on one cluster, one after another.
//!
//! # Invariants
//! - The cluster has settled before a timed measurement begins, and again before it ends. Deferred work
//!   therefore counts for the load that caused it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use aspen_model::limits::HISTORY_DEFAULT_REVISIONS;
use etcd_client::{Client, CompactionOptions, GetOptions, WatchStream};
use site_programs::values::Values;

use crate::drive::{Timed, Until, drive};
use crate::figure::{Figure, Figures};
use crate::loads::kubernetes::{LISTED_OBJECTS, Objects};
use crate::loads::leases::Step;
use crate::loads::logins::{self, Credential};
use crate::loads::small::{KEYS, Small, VALUE_BYTES};
use crate::loads::{
    Content, IN_FLIGHT, Load, OBJECT_BYTES, STEADY_PUTS_IN_FLIGHT, Sizes, bulk, resume, watchers,
};
use crate::perf_stat::PerfStat;
use crate::store::access::{Access, enable_passwords};
use crate::store::{Nodes, until_ok};
use crate::{callgrind, usage};

/// How often the list that runs alone is read.
const LISTS: u64 = 20;

/// How often the created objects are listed, in pages or in one reply.
const LARGE_LISTS: u64 = 3;

const NO_REAL_VALUES: &str = "this load needs --values";

/// An idle cluster is measured this many times as long as a load, because its timers have periods of seconds.
const IDLE_DURATION_FACTOR: u64 = 5;

/// An idle cluster first rests until Aspen has written its checkpoint, and etcd has connected the probes of
/// its peers.
const IDLE_DELAY: Duration = Duration::from_millis(5_500);

/// A steady load, and its warm-up, take this many times as long as another load. By default, each then spans
/// eight checkpoints and several purges of the log.
const STEADY_DURATION_FACTOR: u32 = 10;

/// A load without a duration runs this many operations, and more for each request in flight, so it has many
/// batches. With fewer, a periodic check that happens to run during the load shows in the counts.
const FIXED_OPERATIONS: u64 = 400;
const FIXED_OPERATIONS_PER_WORKER: u64 = 64;

/// A get costs less than a put, so it takes this many times as many to outweigh such a check.
const FIXED_GETS_FACTOR: u64 = 6;

/// Such a load has fewer keys, because storing them under Valgrind takes long.
const FIXED_KEYS: u64 = 1_000;

/// Checkpoints that follow the one with the older keys. Aspen keeps the keys of the last one in memory.
const LATER_CHECKPOINTS: u32 = 2;

/// A cluster, one connection to each of its nodes, and what the loads have stored in it.
pub struct Bench {
    nodes: Nodes,
    dir: PathBuf,
    sizes: Sizes,
    clients: Vec<Client>,
    admin: Client,
    /// A second connection to each node, for the requests beside a bulk writer. Its warm-up opens them.
    other_clients: Vec<Client>,
    values: Values,
    has_small_keys: bool,
    has_older_keys: bool,
    created: Objects,
    real: Option<Objects>,
    updated: Objects,
    listed: Objects,
    watchers: Vec<WatchStream>,
    /// The revision at which watches resume, once their history is written.
    resume_revision: Option<i64>,
    resumed: Vec<resume::Stream>,
}

impl Bench {
    /// Connects to a fresh cluster that keeps its data in `dir`.
    pub async fn new(nodes: Nodes, dir: &Path, sizes: Sizes, real: Option<Values>) -> anyhow::Result<Self> {
        Ok(Self {
            clients: nodes.connect().await?,
            admin: nodes.accounts.admin.connect(&nodes.endpoints[0]).await?,
            other_clients: Vec::new(),
            nodes,
            dir: dir.to_owned(),
            sizes,
            values: Values::random(VALUE_BYTES),
            has_small_keys: false,
            has_older_keys: false,
            created: Objects::new("/registry/pods/", Values::random(OBJECT_BYTES..OBJECT_BYTES + 1)),
            real: real.map(|values| Objects::new("/registry/real/", values)),
            updated: Objects::new("/registry/deployments/", Values::random(2_048..6_145)),
            listed: Objects::new("/registry/configmaps/", Values::random(1_024..1_025)),
            watchers: Vec::new(),
            resume_revision: None,
            resumed: Vec::new(),
        })
    }

    /// Stores what these loads need, and lets the cluster settle.
    pub async fn prepare(&mut self, loads: &[Load]) -> anyhow::Result<()> {
        for load in loads {
            self.fill(*load).await.with_context(|| format!("cannot prepare {}", load.name(&self.sizes)))?;
            if load.is_steady() {
                self.run(*load).await.context("the warm-up failed")?;
                self.compact().await?;
            }
        }
        // The checkpoint of an empty cluster is small, and matters only beside no load at all.
        let has_data = self.has_small_keys
            || self.resume_revision.is_some()
            || self.updated.count() + self.listed.count() > 0;
        let delay = if loads.contains(&Load::Idle) {
            IDLE_DELAY
        } else if has_data {
            self.nodes.write_delay
        } else {
            Duration::ZERO
        };
        usage::settle(&self.nodes.pids, delay).await.map(drop)
    }

    async fn fill(&mut self, load: Load) -> anyhow::Result<()> {
        let (objects, wanted) = match load {
            Load::Put(_) | Load::PausedPut | Load::SteadyPuts | Load::Get(_) | Load::StaleGet(_) => {
                return self.fill_small_keys().await;
            }
            Load::OlderGet(_) => return self.fill_older_keys().await,
            Load::Resume => {
                self.resume_revision = Some(resume::write_history(&self.clients, &self.values).await?);
                return Ok(());
            }
            Load::Login(credential) => return self.prepare_logins(credential).await,
            Load::Idle
            | Load::Bulk(_)
            | Load::Event
            | Load::Lease(_)
            | Load::Create(_)
            | Load::PagedList(_)
            | Load::WholeList(_)
            | Load::Grow(_) => return Ok(()),
            Load::Update | Load::SteadyUpdates | Load::UpdateBesideLists => {
                (&mut self.updated, self.sizes.objects)
            }
            Load::List => (&mut self.listed, LISTED_OBJECTS),
        };
        objects.create(&self.clients, wanted - objects.count()).await.map(drop)
    }

    async fn fill_small_keys(&mut self) -> anyhow::Result<()> {
        if !std::mem::replace(&mut self.has_small_keys, true) {
            let small = self.small(IN_FLIGHT);
            Small { until: Until::Count(small.keys), ..small }.fill(&self.values).await?;
        }
        Ok(())
    }

    /// Stores the small keys, and causes later checkpoints with puts of another key. No load of the same
    /// cluster may write the small keys again.
    async fn fill_older_keys(&mut self) -> anyhow::Result<()> {
        if !std::mem::replace(&mut self.has_older_keys, true) {
            self.fill_small_keys().await?;
            for _ in 0..LATER_CHECKPOINTS {
                tokio::time::sleep(self.nodes.write_delay).await;
                self.clients[0].put("later", "", None).await?;
            }
        }
        Ok(())
    }

    /// Stores the key that new clients read, and logs in once at each node, so that all measured logins are
    /// repeated ones.
    async fn prepare_logins(&mut self, credential: Credential) -> anyhow::Result<()> {
        self.clients[0].put(logins::KEY, self.values.get(0), None).await?;
        let Nodes { accounts, endpoints, .. } = &mut self.nodes;
        if credential == Credential::Password && accounts.user.is_none() {
            accounts.user = enable_passwords(&accounts.admin, &endpoints[0]).await?.user;
        }
        let access = self.access(credential)?;
        for endpoint in &self.nodes.endpoints {
            until_ok("a node accepts a login", || access.connect(endpoint)).await?;
        }
        Ok(())
    }

    fn access(&self, credential: Credential) -> anyhow::Result<&Access> {
        match credential {
            Credential::Token => Ok(&self.nodes.accounts.program),
            Credential::Password => self.nodes.accounts.user.as_ref().context("the cluster has no user"),
        }
    }

    /// Counts the instructions and allocations of a load. The nodes must run under [`callgrind::launcher`].
    pub async fn count_instructions(&mut self, load: Load) -> anyhow::Result<Figures> {
        self.fill(load).await?;
        self.set_watchers(load).await?;
        self.warm_up(load).await?;
        callgrind::send(&self.dir, &self.nodes.pids, "instrumentation on").await?;
        // Valgrind now translates all code again, so the first requests may time out.
        for client in &self.clients {
            let warm_up = || async {
                client.kv_client().put("warm-up", "", None).await?;
                Ok(client.kv_client().get("warm-up", None).await?)
            };
            until_ok("a node serves under callgrind", warm_up).await?;
        }
        let (dir, pids) = (self.dir.clone(), self.nodes.pids.clone());
        let work = async {
            let (timed, _) = self.run(load).await?;
            // A linearizable read waits until its node has applied all writes.
            for client in &self.clients {
                client.kv_client().get("warm-up", None).await?;
            }
            Ok(timed)
        };
        let (timed, totals) = callgrind::count(&dir, &pids, work).await?;
        Ok(per_operation(totals, &timed))
    }

    /// Counts the system calls and context switches of a load that was prepared.
    pub async fn count_system_calls(&mut self, load: Load) -> anyhow::Result<Figures> {
        self.set_watchers(load).await?;
        self.warm_up(load).await?;
        let counts = PerfStat::start(&self.nodes.pids).await?;
        let (timed, _) = self.run(load).await?;
        let totals = counts.totals().await?;
        usage::settle(&self.nodes.pids, self.deferral(load)).await?;
        Ok(per_operation(totals, &timed))
    }

    async fn set_watchers(&mut self, load: Load) -> anyhow::Result<()> {
        if load != Load::Event {
            self.watchers.clear();
        } else if self.watchers.is_empty() {
            self.watchers = watchers::open(&self.nodes).await?;
        }
        Ok(())
    }

    /// Runs a list or the first bulk writer once without measuring it, because the first run also pays for
    /// memory and files that grow. Listed objects get an older version before that, as they have in a cluster
    /// that is in use.
    async fn warm_up(&mut self, load: Load) -> anyhow::Result<()> {
        let writes = match load {
            Load::PagedList(Content::Random) | Load::WholeList(Content::Random) => {
                self.created.add_older_versions(&self.clients).await?
            }
            Load::PagedList(Content::Real) | Load::WholeList(Content::Real) => {
                self.real.as_mut().context(NO_REAL_VALUES)?.add_older_versions(&self.clients).await?
            }
            Load::List => self.listed.add_older_versions(&self.clients).await?,
            Load::Bulk(_) if self.other_clients.is_empty() => {
                self.other_clients = self.nodes.connect().await?;
                true
            }
            _ => return Ok(()),
        };
        self.run(load).await.context("the warm-up failed")?;
        let delay = if writes { self.nodes.write_delay } else { Duration::ZERO };
        usage::settle(&self.nodes.pids, delay).await.map(drop)
    }

    /// Times a load that was prepared.
    pub async fn measure(&mut self, load: Load) -> anyhow::Result<Figures> {
        self.set_watchers(load).await?;
        self.warm_up(load).await?;
        let (pids, own_pid) = (self.nodes.pids.clone(), [std::process::id()]);
        let written_before = usage::synced_device_bytes(&self.dir)?;
        usage::reset_peak_memory(&pids)?;
        let sent_before = usage::loopback()?;
        let (cpu_before_s, client_before_s) = (usage::cpu_s(&pids)?, usage::cpu_s(&own_pid)?);
        let (timed, beside) = self.run(load).await?;
        let client_cpu_s = usage::cpu_s(&own_pid)? - client_before_s;
        if load.overwrites() {
            self.compact().await?;
        }
        let cpu_s = usage::cpu_s(&pids)? - cpu_before_s;
        let sent = usage::loopback()?;
        let deferred_cpu_s = usage::settle(&pids, self.deferral(load)).await?;
        let written_after = usage::synced_device_bytes(&self.dir)?;
        let written = written_after.zip(written_before).map(|(after, before)| after - before);
        let mut totals = Figures::from([
            (Figure::Cpu, (cpu_s + deferred_cpu_s) * 1e6),
            (Figure::ClientCpu, client_cpu_s * 1e6),
            (Figure::Packets, (sent.sent_packets - sent_before.sent_packets) as f64),
            (Figure::Traffic, (sent.sent_bytes - sent_before.sent_bytes) as f64 / 1e3),
        ]);
        // A short run of overwrites pays for files that still grow and for a whole checkpoint, which can
        // double its bytes.
        if load.is_steady() || !load.overwrites() {
            totals.extend(written.map(|bytes| (Figure::Written, bytes as f64 / 1e3)));
        }
        let mut figures = per_operation(totals, &timed);
        figures.insert(Figure::Memory, usage::peak_memory_bytes(&pids)? as f64 / 1e6);
        if load == Load::Idle {
            figures.insert(Figure::PrivateMemory, usage::anonymous_memory_bytes(&pids)? as f64 / 1e6);
        } else {
            figures.insert(Figure::Rate, timed.ops_per_s());
            figures.extend(timed.percentile_ms(50).map(|ms| (Figure::Median, ms)));
            figures.extend(timed.percentile_ms(99).map(|ms| (Figure::P99, ms)));
            figures.extend(beside);
        }
        Ok(figures)
    }

    /// Returns the timing of the load, and the results of the requests beside it.
    async fn run(&mut self, load: Load) -> anyhow::Result<(Timed, Figures)> {
        let (clients, values, options) = (&self.clients, &self.values, GetOptions::new());
        let until = self.until(IN_FLIGHT);
        let steady = self.sizes.duration.map_or(until, |time| Until::Elapsed(time * STEADY_DURATION_FACTOR));
        let timed = match load {
            Load::Put(in_flight) => self.small(in_flight).put(values).await,
            Load::PausedPut => self.small(1).put_with_pauses(values).await,
            Load::SteadyPuts => {
                Small { until: steady, ..self.small(STEADY_PUTS_IN_FLIGHT) }.put(values).await
            }
            Load::SteadyUpdates => self.updated.update(clients, steady).await,
            Load::Get(in_flight) | Load::OlderGet(in_flight) => self.gets(in_flight).get(options).await,
            Load::StaleGet(in_flight) => self.gets(in_flight).get(options.with_serializable()).await,
            Load::Idle => {
                idle(self.sizes.duration.map_or(1, |time| time.as_secs()) * IDLE_DURATION_FACTOR).await
            }
            Load::Create(Content::Random) | Load::Grow(_) => {
                self.created.create(clients, self.sizes.objects).await
            }
            Load::Create(Content::Real) => {
                let real = self.real.as_mut().context(NO_REAL_VALUES)?;
                real.create(clients, real.count_for(self.sizes.objects * OBJECT_BYTES as u64)).await
            }
            Load::PagedList(content) => {
                self.objects(content)?.lists(clients, Until::Count(LARGE_LISTS)).await
            }
            Load::WholeList(content) => {
                self.objects(content)?.whole_lists(clients, Until::Count(LARGE_LISTS)).await
            }
            Load::Update => self.updated.update(clients, until).await,
            Load::UpdateBesideLists => {
                let updates = self.updated.update(clients, until);
                let (updates, lists) = tokio::try_join!(updates, self.updated.lists(clients, until))?;
                let median = lists.percentile_ms(50).map(|ms| (Figure::ListMedian, ms));
                return Ok((updates, median.into_iter().collect()));
            }
            Load::Bulk(member) => {
                let at = member as usize;
                return bulk::run(clients[at].clone(), self.other_clients[at].clone(), self.sizes.bulk_puts)
                    .await;
            }
            Load::Login(credential) => {
                logins::run(self.access(credential)?, &self.nodes.endpoints, until).await
            }
            Load::Event => watchers::events(&clients[0], &mut self.watchers, self.sizes.events).await,
            Load::Resume => {
                let start = self.resume_revision.context("the watches have no history")?;
                resume::run(clients, start, &mut self.resumed).await
            }
            Load::List => self.listed.lists(clients, Until::Count(LISTS)).await,
            Load::Lease(step) => step.run(clients).await,
        };
        Ok((timed?, Figures::new()))
    }

    /// The objects that [`Load::Create`] has stored.
    fn objects(&self, content: Content) -> anyhow::Result<&Objects> {
        match content {
            Content::Random => Ok(&self.created),
            Content::Real => self.real.as_ref().context(NO_REAL_VALUES),
        }
    }

    fn small(&self, in_flight: usize) -> Small<'_> {
        let keys = if self.sizes.duration.is_some() { KEYS } else { FIXED_KEYS };
        Small { clients: &self.clients, keys, in_flight, until: self.until(in_flight) }
    }

    fn gets(&self, in_flight: usize) -> Small<'_> {
        let mut gets = self.small(in_flight);
        if let Until::Count(count) = &mut gets.until {
            *count *= FIXED_GETS_FACTOR;
        }
        gets
    }

    fn until(&self, in_flight: usize) -> Until {
        let fixed = Until::Count(FIXED_OPERATIONS + FIXED_OPERATIONS_PER_WORKER * in_flight as u64);
        self.sizes.duration.map_or(fixed, Until::Elapsed)
    }

    /// Time after a load within which its deferred work begins.
    fn deferral(&self, load: Load) -> Duration {
        match load {
            Load::Get(_) | Load::OlderGet(_) | Load::StaleGet(_) => Duration::ZERO,
            Load::Login(_) | Load::Resume | Load::Idle => Duration::ZERO,
            Load::PagedList(_) | Load::WholeList(_) | Load::List | Load::Lease(Step::List) => Duration::ZERO,
            _ => self.nodes.write_delay,
        }
    }

    /// Leaves as much history as Aspen keeps by default. etcd's own schedule would do this every five
    /// minutes, and so charge it to another load, or to none.
    async fn compact(&self) -> anyhow::Result<()> {
        let mut client = self.admin.kv_client();
        let now = client.get("revision", None).await?.header().context("a reply has no header")?.revision();
        let oldest = now - HISTORY_DEFAULT_REVISIONS.cast_signed();
        if oldest <= 0 {
            return Ok(());
        }
        match client.compact(oldest, Some(CompactionOptions::new().with_physical())).await {
            Err(etcd_client::Error::GRpcStatus(status)) if status.message().contains("compacted") => Ok(()),
            compacted => compacted.map(drop).context("cannot compact the history"),
        }
    }
}

async fn idle(seconds: u64) -> anyhow::Result<Timed> {
    drive([()], Until::Count(seconds), async |(), _| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        Ok(())
    })
    .await
}

fn per_operation(totals: Figures, timed: &Timed) -> Figures {
    totals.into_iter().map(|(figure, total)| (figure, total / timed.count() as f64)).collect()
}
