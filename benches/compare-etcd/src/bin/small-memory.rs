//! Finds out whether three members of Aspen survive under a memory limit, and still hold all that was
//! written.

use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context, ensure};
use aspen_model::limits::REQUEST_MAX_BYTES;
use clap::{Parser, value_parser};
use compare_etcd::backup::Backup;
use compare_etcd::drive::{Until, drive};
use compare_etcd::interrupt::unless_stopped;
use compare_etcd::loads::IN_FLIGHT;
use compare_etcd::loads::kubernetes::Objects;
use compare_etcd::memory_limit::MemoryLimit;
use compare_etcd::store::aspen::{AspenCluster, Launch};
use compare_etcd::store::{Cluster, Nodes};
use compare_etcd::usage;
use etcd_client::Client;
use site_programs::values::Values;

/// Updates between two lines of output.
const STEP_UPDATES: usize = 50_000;

/// The rest of the largest request is its key and its encoding.
const LARGEST_VALUE_BYTES: usize = REQUEST_MAX_BYTES - 128;

/// Runs updates, whole lists, the largest request and a backup on three members with a memory limit. It needs
/// root.
///
/// The script sets --aspen and --data-dir, and reads relative paths from the repository's root.
#[derive(Parser)]
#[command(name = "compare-etcd.sh --small-memory", args_override_self = true)]
struct Arguments {
    /// The real values to store, one in base64 on each line.
    #[arg(long, value_name = "FILE")]
    values: PathBuf,
    /// The limit of each member, which includes its page cache.
    #[arg(long, default_value_t = 96, value_parser = value_parser!(u32).range(1..))]
    mib: u32,
    /// Objects that are created, updated and listed.
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u64).range(IN_FLIGHT as u64..))]
    objects: u64,
    /// Updates in all.
    #[arg(long, default_value_t = 300_000)]
    updates: u64,
    /// Where the members keep their data while this runs. It must not be in memory.
    #[arg(long, default_value = ".")]
    data_dir: PathBuf,
    #[command(flatten)]
    launch: Launch,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let mut arguments = Arguments::parse();
    let objects = Objects::new("/registry/real/", Values::read(&arguments.values)?);
    let dir = tempfile::Builder::new().prefix("small-memory.").tempdir_in(&arguments.data_dir)?;
    let (limit, mib) = (MemoryLimit::new()?, arguments.mib);
    arguments.launch.launcher = limit.launcher(u64::from(mib) << 20);
    let outcome = unless_stopped(run(&arguments, objects, dir.path())).await;
    let kills = limit.kills()?;
    let killed = format!("with {mib} MiB each, the kernel killed {kills} of the members");
    outcome.context(killed.clone())?;
    ensure!(kills == 0, killed);
    println!("Three members survived with {mib} MiB each, and hold all that was written.");
    Ok(())
}

async fn run(arguments: &Arguments, mut objects: Objects, dir: &Path) -> anyhow::Result<()> {
    let cluster = AspenCluster::start(&arguments.launch, dir).await?;
    let nodes = cluster.nodes().await?;
    let clients = nodes.connect().await?;
    let creations = objects.create(&clients, arguments.objects);
    step(&nodes, &format!("{} creations", arguments.objects), creations).await?;
    for done in (0..arguments.updates).step_by(STEP_UPDATES) {
        let count = (arguments.updates - done).min(STEP_UPDATES as u64);
        let updates = objects.update(&clients, Until::Count(count));
        step(&nodes, &format!("updates {} to {}", done + 1, done + count), updates).await?;
    }
    let expected = objects.expected();
    let lists = async {
        // Connecting waits until each member has applied all writes.
        for client in nodes.connect().await? {
            expected.compare_member(&client).await?;
        }
        Ok(())
    };
    step(&nodes, "a whole list at each member", lists).await?;
    let largest = drive([()], Until::Count(1), async |(), _| put_largest(&clients).await);
    step(&nodes, "the largest request at each member", largest).await?;
    let backup = async {
        let backup = Backup::save(&cluster, &nodes.endpoints[0], dir).await?;
        // The largest request has added one key.
        backup.compare(&arguments.launch.programs, &expected, objects.count() + 1).await
    };
    step(&nodes, "a backup, and reading it", backup).await?;
    step(&nodes, "deferred work", usage::settle(&nodes.pids, nodes.write_delay)).await
}

/// Does the work and prints what it took. It fails as soon as a member has ended.
async fn step<T>(
    nodes: &Nodes,
    name: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<()> {
    usage::reset_peak_memory(&nodes.pids)?;
    let began = Instant::now();
    let done = usage::peak_during(work, || usage::anonymous_memory_bytes(&nodes.pids)).await;
    let seconds = began.elapsed().as_secs_f64();
    let (_, anonymous) = done.with_context(|| format!("{name}: failed after {seconds:.1} s"))?;
    let resident = usage::peak_memory_bytes(&nodes.pids)?;
    println!(
        "{name}: {seconds:.1} s; at most {} MiB anonymous, {} MiB resident",
        anonymous >> 20,
        resident >> 20
    );
    Ok(())
}

/// Puts an incompressible value at each member, and reads it at all of them.
async fn put_largest(clients: &[Client]) -> anyhow::Result<()> {
    let mut value = vec![0; LARGEST_VALUE_BYTES];
    for writer in clients {
        fastrand::fill(&mut value);
        writer.kv_client().put("largest", value.clone(), None).await?;
        for reader in clients {
            let reply = reader.kv_client().get("largest", None).await?;
            ensure!(
                reply.kvs().first().is_some_and(|kv| kv.value() == value),
                "another value was read than written"
            );
        }
    }
    Ok(())
}
