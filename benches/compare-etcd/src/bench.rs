//! Measures loads on one cluster, one after another.
//!
//! # Invariants
//! - The cluster has settled before a measurement begins, and again before it ends. Deferred work therefore counts for
//!   the load that caused it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use aspen_model::limits::HISTORY_DEFAULT_REVISIONS;
use etcd_client::{Client, CompactionOptions, GetOptions, WatchStream};

use crate::drive::{Timed, Until};
use crate::loads::kubernetes::{LISTED_OBJECTS, Objects};
use crate::loads::leases::Step;
use crate::loads::small::{KEYS, Small};
use crate::loads::{IN_FLIGHT, Load, Sizes, Values, watchers};
use crate::store::Nodes;
use crate::usage;

/// How often the list that runs alone is read.
const LISTS: u64 = 20;

/// What one load measured.
#[derive(Debug)]
pub struct Measured {
    pub timed: Timed,
    /// The lists that ran beside the load. What they used is part of the figures below.
    pub lists: Option<Timed>,
    /// Of all nodes together.
    pub cpu_s: f64,
    pub client_cpu_s: f64,
    /// Of the node that had most.
    pub peak_memory_bytes: u64,
    /// Unknown if the data directory is on no block device.
    pub written_bytes: Option<u64>,
}

impl Measured {
    pub fn cpu_us_per_op(&self) -> f64 {
        self.cpu_s * 1e6 / self.timed.count() as f64
    }
}

/// A cluster, one connection to each of its nodes, and what the loads have stored in it.
pub struct Bench {
    nodes: Nodes,
    dir: PathBuf,
    sizes: Sizes,
    clients: Vec<Client>,
    values: Values,
    has_small_keys: bool,
    created: Objects,
    updated: Objects,
    listed: Objects,
    watchers: Vec<WatchStream>,
}

impl Bench {
    /// Connects to a fresh cluster that keeps its data in `dir`.
    pub async fn new(nodes: Nodes, dir: &Path, sizes: Sizes) -> anyhow::Result<Self> {
        Ok(Self {
            clients: nodes.connect().await?,
            nodes,
            dir: dir.to_owned(),
            sizes,
            values: Values::default(),
            has_small_keys: false,
            created: Objects::new("/registry/pods/", 4_096..4_097),
            updated: Objects::new("/registry/deployments/", 2_048..6_145),
            listed: Objects::new("/registry/configmaps/", 1_024..1_025),
            watchers: Vec::new(),
        })
    }

    /// Stores what these loads need, and lets the cluster settle.
    pub async fn prepare(&mut self, loads: &[Load]) -> anyhow::Result<()> {
        for load in loads {
            self.fill(*load).await.with_context(|| format!("cannot prepare {}", load.name(&self.sizes)))?;
        }
        usage::settle(&self.nodes.pids, self.nodes.write_delay).await.map(drop)
    }

    async fn fill(&mut self, load: Load) -> anyhow::Result<()> {
        let (objects, wanted) = match load {
            Load::Put(_) | Load::Get(_) | Load::StaleGet(_) | Load::Count(_) | Load::Filter(_) => {
                if !std::mem::replace(&mut self.has_small_keys, true) {
                    Small { until: Until::Count(KEYS), ..self.small(IN_FLIGHT) }.fill(&self.values).await?;
                }
                return Ok(());
            }
            Load::Event | Load::Lease(_) | Load::Create(_) => return Ok(()),
            Load::Update | Load::UpdateBesideLists => (&mut self.updated, self.sizes.objects),
            Load::List => (&mut self.listed, LISTED_OBJECTS),
        };
        objects.create(&self.clients, &self.values, wanted - objects.count()).await.map(drop)
    }

    /// Runs a load that was prepared.
    pub async fn measure(&mut self, load: Load) -> anyhow::Result<Measured> {
        self.measure_unnamed(load).await.with_context(|| load.name(&self.sizes))
    }

    async fn measure_unnamed(&mut self, load: Load) -> anyhow::Result<Measured> {
        if load != Load::Event {
            self.watchers.clear();
        } else if self.watchers.is_empty() {
            self.watchers = watchers::open(&self.nodes.endpoints).await?;
        }
        let (pids, own_pid) = (self.nodes.pids.clone(), [std::process::id()]);
        let written_before = usage::synced_device_bytes(&self.dir)?;
        usage::reset_peak_memory(&pids)?;
        let (cpu_before_s, client_before_s) = (usage::cpu_s(&pids)?, usage::cpu_s(&own_pid)?);
        let (timed, lists) = self.run(load).await?;
        let client_cpu_s = usage::cpu_s(&own_pid)? - client_before_s;
        if matches!(load, Load::Put(_) | Load::Update | Load::UpdateBesideLists) {
            self.compact().await?;
        }
        let cpu_s = usage::cpu_s(&pids)? - cpu_before_s;
        let deferred_cpu_s = usage::settle(&pids, self.deferral(load)).await?;
        let written_after = usage::synced_device_bytes(&self.dir)?;
        Ok(Measured {
            timed,
            lists,
            cpu_s: cpu_s + deferred_cpu_s,
            client_cpu_s,
            peak_memory_bytes: usage::peak_memory_bytes(&pids)?,
            written_bytes: written_after.zip(written_before).map(|(after, before)| after - before),
        })
    }

    /// Returns the timing of the load, and of the lists beside it.
    async fn run(&mut self, load: Load) -> anyhow::Result<(Timed, Option<Timed>)> {
        let (clients, values, options) = (&self.clients, &self.values, GetOptions::new());
        let until = Until::Elapsed(self.sizes.duration);
        let timed = match load {
            Load::Put(in_flight) => self.small(in_flight).put(values).await,
            Load::Get(in_flight) => self.small(in_flight).get(options).await,
            Load::StaleGet(in_flight) => self.small(in_flight).get(options.with_serializable()).await,
            Load::Count(in_flight) => self.small(in_flight).scan(options.with_count_only()).await,
            Load::Filter(in_flight) => self.small(in_flight).scan(options.with_max_mod_revision(1)).await,
            Load::Create(_) => self.created.create(clients, values, self.sizes.step_objects).await,
            Load::Update => self.updated.update(clients, values, until).await,
            Load::UpdateBesideLists => {
                let updates = self.updated.update(clients, values, until);
                let (updates, lists) = tokio::try_join!(updates, self.updated.lists(clients, until))?;
                return Ok((updates, Some(lists)));
            }
            Load::Event => watchers::events(&clients[0], &mut self.watchers, self.sizes.events).await,
            Load::List => self.listed.lists(clients, Until::Count(LISTS)).await,
            Load::Lease(step) => step.run(clients).await,
        };
        Ok((timed?, None))
    }

    fn small(&self, in_flight: usize) -> Small<'_> {
        Small { clients: &self.clients, keys: KEYS, in_flight, until: Until::Elapsed(self.sizes.duration) }
    }

    /// Time after a load within which its deferred work begins.
    fn deferral(&self, load: Load) -> Duration {
        match load {
            Load::Get(_) | Load::StaleGet(_) | Load::Count(_) | Load::Filter(_) => Duration::ZERO,
            Load::List | Load::Lease(Step::List) => Duration::ZERO,
            _ => self.nodes.write_delay,
        }
    }

    /// Leaves as much history as Aspen keeps by default. etcd's own schedule would do this every five minutes, and so
    /// charge it to another load, or to none.
    async fn compact(&self) -> anyhow::Result<()> {
        let mut client = self.clients[0].kv_client();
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
