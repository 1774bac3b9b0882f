//! Watches, lists and leases: what counts is how long one takes, not how many there are in a second.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use aspen_model::{KeyRange, next_key};
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use etcd_client::{Client, GetOptions};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::leases::{self, LEASES};
use crate::store::grpc::GrpcTarget;

const WATCHERS: usize = 1_000;

/// Connections that the watchers share, dealt out to all nodes.
const WATCHING_CONNECTIONS: usize = 12;

const WATCHED: &str = "compare/watched";

/// Time for an event to reach all watchers, beyond which the run fails.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

const LISTED: &str = "compare/listed/";
const OBJECTS: usize = 10_000;
const OBJECT_BYTES: usize = 1_024;
const PAGE_OBJECTS: i64 = 500;

/// Clients that write the objects.
const WRITERS: usize = 64;

/// How often a task is done in one run.
const TIMES: usize = 20;

/// Something that a client waits for.
#[derive(Clone, Copy, Debug)]
pub enum Task {
    /// A put, until the last of many watchers has its event.
    Event,
    /// A list of many objects, page by page.
    List,
    /// The life of many leases, step by step.
    Leases,
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Event => write!(f, "put until {WATCHERS} watchers have its event"),
            Self::List => write!(f, "list of {OBJECTS} objects of 1 KiB in pages of {PAGE_OBJECTS}"),
            Self::Leases => write!(f, "{LEASES} leases"),
        }
    }
}

impl Task {
    pub const ALL: [Self; 3] = [Self::Event, Self::List, Self::Leases];

    /// Does the task, and returns the name and the milliseconds of each step. A short step is repeated, and its median counts.
    pub async fn measure(self, target: &GrpcTarget) -> anyhow::Result<Vec<(String, f64)>> {
        let median = |mut took: Vec<Duration>| {
            took.sort_unstable();
            vec![(self.to_string(), took[took.len() / 2].as_secs_f64() * 1_000.0)]
        };
        match self {
            Self::Event => events(target).await.map(median),
            Self::List => lists(target).await.map(median),
            Self::Leases => leases::measure(target).await,
        }
        .with_context(|| self.to_string())
    }
}

async fn events(target: &GrpcTarget) -> anyhow::Result<Vec<Duration>> {
    let (told, mut heard) = mpsc::unbounded_channel();
    let mut watchers = JoinSet::new();
    let mut clients = Vec::new();
    for number in 0..WATCHING_CONNECTIONS {
        clients.push(Client::connect([&target.endpoints[number % target.endpoints.len()]], None).await?);
    }
    for number in 0..WATCHERS {
        let client = &mut clients[number % WATCHING_CONNECTIONS];
        let mut watch = client.watch(WATCHED, None).await?;
        let told = told.clone();
        watchers.spawn(async move {
            while let Ok(Some(response)) = watch.message().await {
                if response.events().iter().any(|_| told.send(()).is_err()) {
                    return;
                }
            }
        });
    }
    let mut writer = Client::connect([&target.endpoints[0]], None).await?;
    let mut took = Vec::new();
    for number in 0..TIMES {
        let began = Instant::now();
        writer.put(WATCHED, number.to_string(), None).await?;
        for count in 0..WATCHERS {
            let event = tokio::time::timeout(EVENT_TIMEOUT, heard.recv()).await;
            ensure!(matches!(event, Ok(Some(()))), "only {count} of {WATCHERS} watchers heard of a put");
        }
        took.push(began.elapsed());
    }
    Ok(took)
}

async fn lists(target: &GrpcTarget) -> anyhow::Result<Vec<Duration>> {
    let mut writers = JoinSet::new();
    let value = Arc::new(vec![b'v'; OBJECT_BYTES]);
    for writer in 0..WRITERS {
        let mut client = Client::connect([&target.endpoints[0]], None).await?;
        let value = value.clone();
        writers.spawn(async move {
            for number in (writer..OBJECTS).step_by(WRITERS) {
                client.put(format!("{LISTED}{number:05}"), value.to_vec(), None).await?;
            }
            anyhow::Ok(())
        });
    }
    while let Some(written) = writers.join_next().await {
        written??;
    }
    let mut client = Client::connect([&target.endpoints[0]], None).await?;
    let mut took = Vec::new();
    for _ in 0..TIMES {
        let began = Instant::now();
        ensure!(list(&mut client).await? == OBJECTS, "the list is not whole");
        took.push(began.elapsed());
    }
    Ok(took)
}

/// Lists as Kubernetes does: all pages at the revision of the first one.
async fn list(client: &mut Client) -> anyhow::Result<usize> {
    let end = KeyRange::prefix(LISTED).range_end;
    let (mut from, mut revision, mut count) = (LISTED.as_bytes().to_vec(), 0, 0);
    loop {
        let options =
            GetOptions::new().with_range(end.to_vec()).with_limit(PAGE_OBJECTS).with_revision(revision);
        let page = client.get(from, Some(options)).await?;
        count += page.kvs().len();
        match page.kvs().last() {
            Some(last) if page.more() => from = next_key(last.key()).to_vec(),
            _ => return Ok(count),
        }
        revision = page.header().context("a reply has a header")?.revision();
    }
}

/// The shortest time of a step on each store, in milliseconds: that of the run which was disturbed least.
#[derive(Clone, Debug)]
pub struct Times {
    step: String,
    aspen: f64,
    etcd: f64,
}

/// Adds one run of a task on both stores.
pub fn note(all: &mut Vec<Times>, aspen: Vec<(String, f64)>, etcd: Vec<(String, f64)>) {
    for ((step, aspen), (_, etcd)) in aspen.into_iter().zip(etcd) {
        match all.iter_mut().find(|times| times.step == step) {
            Some(times) => (times.aspen, times.etcd) = (times.aspen.min(aspen), times.etcd.min(etcd)),
            None => all.push(Times { step, aspen, etcd }),
        }
    }
}

/// One row a step.
pub fn table(all: &[Times]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header(["task", "Aspen ms", "etcd ms", "ratio"]);
    for Times { step, aspen, etcd } in all {
        table.add_row([
            step.clone(),
            format!("{aspen:.1}"),
            format!("{etcd:.1}"),
            format!("{:.2}", aspen / etcd),
        ]);
    }
    table
}
