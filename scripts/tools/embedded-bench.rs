//! Measures a lone node inside this process, beside an `aspen-node` process on loopback, and prints Markdown
//! tables. `scripts/bench/embedded.sh` builds and runs it.
//!
//! Both nodes have default settings, and directories in `TMPDIR`. The same callers use the same `KvClient` on
//! both. The nodes take turns, so that a change in the machine's speed affects both.

#![allow(clippy::print_stdout, reason = "it prints its results")]

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use aspen_embedded::KvClient;
use aspen_embedded::bootstrap::Builder;
use aspen_embedded::model::Peer;
use aspen_transport::ticket::node::NodeTicket;
use tokio::task::JoinSet;

const STARTS_COUNT: usize = 20;
/// A rate is the median of this many rounds. All rounds together take 24 s.
const ROUNDS_COUNT: usize = 3;
const ROUND_TIME: Duration = Duration::from_secs(1);
/// The time for which a node is idle before its memory is read.
const IDLE_TIME: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const KEYS_COUNT: usize = 1_000;
static VALUE: [u8; 256] = [b'v'; 256];

const STORAGES: [&str; 2] = ["memory", "directory"];

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match &arguments[..] {
        [flag, storage] if flag == "--idle" => print_idle_memory(storage).await,
        [program] => {
            print_starts().await?;
            println!();
            print_rates(Path::new(program)).await
        }
        _ => bail!("usage: embedded-bench PATH_OF_ASPEN_NODE"),
    }
}

fn builder(storage: &str, dir: &Path) -> Builder {
    if storage == "memory" { Builder::in_memory() } else { Builder::on_disk(dir.join("embedded")) }
}

/// Returns the minimum, the median and the maximum.
fn spread(mut samples: Vec<f64>) -> [f64; 3] {
    samples.sort_by(f64::total_cmp);
    let last = samples.len() - 1;
    [samples[0], samples[last / 2].midpoint(samples[last.div_ceil(2)]), samples[last]]
}

async fn print_starts() -> Result<()> {
    println!(
        "| storage | first write, median of {STARTS_COUNT} | range | idle memory | without mapped files |"
    );
    println!("|---|--:|--:|--:|--:|");
    for storage in STORAGES {
        let mut samples = Vec::new();
        for _ in 0..STARTS_COUNT {
            samples.push(time_to_first_write(storage).await?.as_secs_f64() * 1e3);
        }
        let [min, median, max] = spread(samples);
        // This process would reuse the memory of its earlier nodes.
        let mut fresh = Command::new(std::env::current_exe()?);
        let idle = fresh.args(["--idle", storage]).stderr(Stdio::inherit()).output()?;
        ensure!(idle.status.success(), "the measurement of idle memory has ended with {}", idle.status);
        let memory = String::from_utf8(idle.stdout)?;
        println!("| {storage} | {median:.0} ms | {min:.0} to {max:.0} ms | {} |", memory.trim());
    }
    Ok(())
}

async fn time_to_first_write(storage: &str) -> Result<Duration> {
    let dir = tempfile::tempdir()?;
    let began = Instant::now();
    let node = builder(storage, dir.path()).start().await?;
    node.client().put(key(0), &VALUE[..]).await?;
    let time = began.elapsed();
    node.stop().await?;
    Ok(time)
}

/// Prints two cells: the resident memory that an idle node adds to this process, and its anonymous part.
async fn print_idle_memory(storage: &str) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let before = (own_mib("VmRSS:")?, own_mib("RssAnon:")?);
    let node = builder(storage, dir.path()).start().await?;
    node.client().put(key(0), &VALUE[..]).await?;
    tokio::time::sleep(IDLE_TIME).await;
    println!("{:.1} MiB | {:.1} MiB", own_mib("VmRSS:")? - before.0, own_mib("RssAnon:")? - before.1);
    Ok(node.stop().await?)
}

fn own_mib(field: &str) -> Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = kib.with_context(|| format!("/proc/self/status lacks {field}"))?;
    Ok(kib.trim_end_matches("kB").trim().parse::<f64>()? / 1024.0)
}

/// An `aspen-node` process, which is killed when this is dropped.
struct SeparateNode(Child);

impl SeparateNode {
    async fn start(program: &Path, dir: &Path) -> Result<(Self, KvClient)> {
        let mut command = Command::new(program);
        command.env_clear().env("ASPEN_LOG_FILTER", "error").arg("--data-dir").arg(dir);
        command.args(["--http-addr=127.0.0.1:0", "--iroh-addr=127.0.0.1:0"]).stdout(Stdio::null());
        let mut node = Self(command.spawn().with_context(|| format!("cannot run {}", program.display()))?);
        let deadline = Instant::now() + START_TIMEOUT;
        let ticket: NodeTicket = loop {
            if let Ok(text) = std::fs::read_to_string(dir.join("endpoint")) {
                break text.trim().parse()?;
            }
            ensure!(node.0.try_wait()?.is_none(), "aspen-node has exited");
            ensure!(Instant::now() < deadline, "aspen-node has opened no port within {START_TIMEOUT:?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let peer: Peer = ticket.into();
        let address = peer.info.http_addr.context("aspen-node has no client port")?;
        Ok((node, KvClient::builder().address(format!("http://{address}").parse()?).build()?))
    }
}

impl Drop for SeparateNode {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[derive(Clone, Copy)]
enum Operation {
    Put,
    Get,
}

fn key(number: usize) -> String {
    format!("bench/{:04}", number % KEYS_COUNT)
}

async fn print_rates(program: &Path) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let embedded = builder("directory", dir.path()).start().await?;
    let (_process, separate) = SeparateNode::start(program, &dir.path().join("separate")).await?;
    let clients = [embedded.client(), &separate];
    for client in clients {
        for first in (0..KEYS_COUNT).step_by(100) {
            client.set_multi((first..first + 100).map(|number| (key(number), &VALUE[..]))).await?;
        }
    }

    println!("| operation | callers | embedded, per second | separate, per second | ratio |");
    println!("|---|--:|--:|--:|--:|");
    for (name, operation) in [("put", Operation::Put), ("get", Operation::Get)] {
        for callers in [1, 64] {
            let mut samples = [Vec::new(), Vec::new()];
            for _ in 0..ROUNDS_COUNT {
                for (client, samples) in clients.into_iter().zip(&mut samples) {
                    samples.push(rate(client, operation, callers).await?);
                }
            }
            let [inside, beside] = samples.map(|samples| spread(samples)[1]);
            println!("| {name} | {callers} | {inside:.0} | {beside:.0} | {:.2} |", inside / beside);
        }
    }
    Ok(embedded.stop().await?)
}

/// Returns the operations per second of one round, in which each caller has one request in flight.
async fn rate(client: &KvClient, operation: Operation, callers: usize) -> Result<f64> {
    let began = Instant::now();
    let mut tasks = JoinSet::new();
    for caller in 0..callers {
        let numbers = (caller..).step_by(callers);
        tasks.spawn(call_until(began + ROUND_TIME, client.clone(), operation, numbers));
    }
    let count = tasks.join_all().await.into_iter().sum::<Result<u32>>()?;
    Ok(f64::from(count) / began.elapsed().as_secs_f64())
}

async fn call_until(
    deadline: Instant,
    client: KvClient,
    operation: Operation,
    numbers: impl Iterator<Item = usize>,
) -> Result<u32> {
    let mut count = 0;
    for number in numbers {
        if Instant::now() >= deadline {
            break;
        }
        match operation {
            Operation::Put => {
                client.put(key(number), &VALUE[..]).await?;
            }
            Operation::Get => {
                let found = client.get(key(number)).await?;
                ensure!(found.is_some_and(|kv| kv.value == VALUE[..]), "{} has lost its value", key(number));
            }
        }
        count += 1;
    }
    Ok(count)
}
