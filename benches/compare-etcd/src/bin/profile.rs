//! Puts load on three nodes of Aspen and says where the processor's microseconds of one operation go.
//!
//! Each load runs twice: once to measure it, and once under `perf`, whose samples are sorted by component.

use std::fs::File;
use std::io::BufReader;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Parser, value_parser};
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;
use compare_etcd::bench::Bench;
use compare_etcd::components::{self, Profile};
use compare_etcd::figure::{Figure, Figures};
use compare_etcd::interrupt::unless_stopped;
use compare_etcd::loads::{Content, IN_FLIGHT, Load, Sizes};
use compare_etcd::machine;
use compare_etcd::store::Cluster;
use compare_etcd::store::aspen::{AspenCluster, Launch};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

/// Samples a second of each processor.
const SAMPLE_HZ: u32 = 999;

/// Bytes of the stack that are kept with a sample, to find the callers in.
const STACK_BYTES: u32 = 16_384;

const LOADS: [Load; 7] = [
    Load::Put(1),
    Load::Put(256),
    Load::Get(256),
    Load::StaleGet(256),
    Load::Create(Content::Random),
    Load::Update,
    Load::Event,
];

/// Says where the microseconds of an operation go. The nodes inherit the environment.
#[derive(Parser)]
#[command(name = "profile.sh")]
struct Arguments {
    /// Only loads whose names contain this, such as "put, 256", "create", "update" or "watchers". Can be
    /// repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Seconds of each load that has no count.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Objects that the updates change, and that each of the two runs of creations adds.
    #[arg(long, default_value_t = 40_000, value_parser = value_parser!(u64).range(IN_FLIGHT as u64..))]
    objects: u64,
    /// Events that the 1,000 watchers get.
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u64).range(1..))]
    events: u64,
    /// Keep the data of perf in this directory, one file for each load.
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
    /// Where the nodes keep their data while this runs.
    #[arg(long, default_value = ".")]
    data_dir: PathBuf,
    #[command(flatten)]
    launch: Launch,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let dir = tempfile::Builder::new().prefix("profile.").tempdir_in(&arguments.data_dir)?;
    unless_stopped(profile(&arguments, dir.path())).await
}

async fn profile(arguments: &Arguments, dir: &Path) -> anyhow::Result<()> {
    let Arguments { seconds, objects, events, .. } = *arguments;
    let sizes = Sizes { duration: Some(Duration::from_secs(seconds)), objects, events, bulk_puts: 0 };
    let loads: Vec<Load> =
        LOADS.into_iter().filter(|load| load.is_selected(&sizes, &arguments.only)).collect();
    let names = LOADS.map(|load| load.name(&sizes));
    ensure!(!loads.is_empty(), "--only matches no load. The loads are: {}", names.join("; "));
    if let Some(keep) = &arguments.keep {
        std::fs::create_dir_all(keep).with_context(|| format!("cannot create {}", keep.display()))?;
    }
    println!("{}", machine::Figures::measure(dir)?);
    let mut columns = Vec::new();
    for load in loads {
        let (name, dir) = (load.name(&sizes), tempfile::tempdir_in(dir)?);
        let cluster = AspenCluster::start(&arguments.launch, dir.path()).await?;
        let nodes = cluster.nodes().await?;
        let pids = nodes.pids.clone();
        let mut bench = Bench::new(nodes, dir.path(), sizes, None).await?;
        bench.prepare(&[load]).await?;
        let measured = bench.measure(load).await?;
        let file = format!("{}.data", name.replace(',', "").replace(' ', "-"));
        let data = arguments.keep.as_deref().unwrap_or(dir.path()).join(file);
        let recording = Recording::start(&pids, &data)?;
        bench.measure(load).await?;
        columns.push((name, measured, recording.finish().await?));
        if arguments.keep.is_some() {
            eprintln!("kept {}", data.display());
        }
    }
    println!("{}", table(&columns));
    println!(
        "Microseconds of CPU time for each operation, of all three nodes together, with their deferred work."
    );
    Ok(())
}

/// `perf` at work. It stops with this, or when the nodes are gone.
struct Recording {
    perf: Child,
    data: PathBuf,
}

impl Recording {
    fn start(pids: &[u32], data: &Path) -> anyhow::Result<Self> {
        let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
        let perf = Command::new("perf")
            .args(["record", "--quiet", "-e", "cpu-clock", "-F", &SAMPLE_HZ.to_string()])
            .args(["--call-graph", &format!("dwarf,{STACK_BYTES}"), "-p", &pids.join(","), "-o"])
            .arg(data)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .context("perf does not start; Debian has it in linux-perf")?;
        Ok(Self { perf, data: data.to_owned() })
    }

    async fn finish(mut self) -> anyhow::Result<Profile> {
        if let Some(pid) = self.perf.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            kill_process(pid, Signal::INT)?;
        }
        // It completes its file, and then ends by that signal.
        let recorded = self.perf.wait().await?;
        ensure!(
            recorded.success() || recorded.signal() == Some(Signal::INT.as_raw()),
            "perf record failed: {recorded}. It needs root, or kernel.perf_event_paranoid=1"
        );
        let mut script = Command::new("perf")
            .args(["script", "--no-inline", "-F", "comm,ip,sym", "-i"])
            .arg(&self.data)
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let text = script.stdout.take().context("its output is a pipe")?.into_owned_fd()?;
        // On a thread of its own, so that a signal is heard meanwhile: it ends perf, and that the text.
        let text = BufReader::new(File::from(text));
        let profile = tokio::task::spawn_blocking(move || Profile::read(text)).await??;
        let read = script.wait().await?;
        ensure!(
            read.success() && profile.samples() > 0,
            "perf script gave {} samples: {read}",
            profile.samples()
        );
        Ok(profile)
    }
}

fn table(columns: &[(String, Figures, Profile)]) -> Table {
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    let names = columns.iter().map(|(name, ..)| name.clone());
    table.set_header(std::iter::once("component".to_owned()).chain(names));
    for component in components::all() {
        let figures = columns.iter().map(|(_, measured, profile)| {
            format!("{:.1}", measured[&Figure::Cpu] * profile.share(component))
        });
        table.add_row(std::iter::once(component.to_owned()).chain(figures));
    }
    let all = columns.iter().map(|(_, measured, _)| format!("{:.1}", measured[&Figure::Cpu]));
    table.add_row(std::iter::once("in all".to_owned()).chain(all));
    let ops = columns.iter().map(|(_, measured, _)| format!("{:.0}", measured[&Figure::Rate]));
    table.add_row(std::iter::once("operations a second".to_owned()).chain(ops));
    table
}
