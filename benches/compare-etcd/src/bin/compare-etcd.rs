//! Puts the same loads on three nodes of Aspen, of etcd and of another build of Aspen, and prints how they
//! compare.
//!
//! All write to the same disk with fsync on. Only one cluster runs at a time, so that nothing that it does in
//! the background counts for another. The clusters alternate, so that a busy neighbour troubles all of them.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Parser, value_parser};
use compare_etcd::bench::Bench;
use compare_etcd::callgrind;
use compare_etcd::interrupt::unless_stopped;
use compare_etcd::loads::bulk::Member;
use compare_etcd::loads::leases::Step;
use compare_etcd::loads::logins::Credential;
use compare_etcd::loads::{Content, IN_FLIGHT, Load, Sizes};
use compare_etcd::machine::Figures;
use compare_etcd::process::Process;
use compare_etcd::store::aspen::{self, AspenCluster, Launch};
use compare_etcd::store::etcd::{self, EtcdCluster};
use compare_etcd::store::{Cluster, Nodes, Store};
use compare_etcd::table::{Results, number};
use site_programs::values::Values;

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum System {
    Aspen,
    Etcd,
}

/// Compares Aspen with etcd, or with another build. The nodes inherit the environment.
///
/// The script sets --aspen, --etcd, --commit and --data-dir, and reads relative paths from the repository's
/// root.
#[derive(Parser)]
#[command(name = "compare-etcd.sh", args_override_self = true)]
struct Arguments {
    /// One short round. It leaves out steady loads, bulk, growth, leases and 64 puts or gets in flight,
    /// unless --only names them.
    #[arg(long)]
    quick: bool,
    /// Only loads whose names contain this, such as "put, 256", "older", "idle", "real", "one reply",
    /// "watchers" or "resume". Can be repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Leave out the other store.
    #[arg(long)]
    system: Option<System>,
    /// Use neither TLS nor logins, as a build before 0.1.7 requires. Aspen's members still encrypt their own
    /// traffic.
    #[arg(long)]
    plain: bool,
    /// Report only rates and latencies, which saves the wait for a checkpoint after each load.
    #[arg(long, conflicts_with_all = ["instructions", "system_calls"])]
    no_costs: bool,
    /// Also run the build of Aspen in this directory. Name the measured build itself to see the noise.
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// Run Aspen with each of these numbers of threads, such as 1,4. A baseline runs with the first.
    #[arg(long, value_delimiter = ',', default_value = "1", value_parser = value_parser!(u16).range(1..))]
    threads: Vec<u16>,
    /// Count Aspen's instructions and allocations under Valgrind, instead of timing it.
    #[arg(long, conflicts_with_all = ["system", "seconds", "sync_delay_ms"])]
    instructions: bool,
    /// Count system calls and context switches with perf, instead of timing. It needs root.
    #[arg(long, conflicts_with = "instructions")]
    system_calls: bool,
    /// Add loads with the real values in this file, which has one in base64 on each line.
    #[arg(long, value_name = "FILE")]
    values: Option<PathBuf>,
    /// Delay each fsync and fdatasync of all stores, with strace.
    #[arg(long, value_name = "MS", value_parser = value_parser!(u64).range(1..))]
    sync_delay_ms: Option<u64>,
    /// How often each load runs on each store [default: 5; 1 for steady loads, growth, leases and --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    rounds: Option<u64>,
    /// Seconds of each load that has no count; idle takes five times as many, and steady loads ten times
    /// [default: 4; 2 with --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Steps of growth [default: 10; 2 with --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    steps: Option<u64>,
    /// Objects that are created, listed or updated [default: 40000; 10000 with --quick; 2000 with
    /// --instructions].
    #[arg(long, value_parser = value_parser!(u64).range(IN_FLIGHT as u64..))]
    objects: Option<u64>,
    /// Events that the 1,000 watchers get [default: 500; 200 with --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    events: Option<u64>,
    /// Where both keep their data while this runs; on the disk that is meant.
    #[arg(long, default_value = ".")]
    data_dir: PathBuf,
    #[command(flatten)]
    launch: Launch,
    /// The commit that Aspen was built from, for the reader of the table.
    #[arg(long, default_value = "of an unknown commit")]
    commit: String,
    /// The program etcd.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
}

// One thread costs the least CPU time, which the client shares with the nodes.
#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let groups = arguments.selected_groups()?;
    let programs = arguments.baseline.iter().flat_map(|dir| [dir.join("aspen-node"), dir.join("aspen")]);
    for program in programs {
        ensure!(program.is_file(), "{} is missing. --baseline needs both programs", program.display());
    }
    let real = arguments.values.as_deref().map(Values::read).transpose()?;
    let dir = tempfile::Builder::new().prefix("compare-etcd.").tempdir_in(&arguments.data_dir);
    let dir = dir.with_context(|| format!("no directory in {}", arguments.data_dir.display()))?;
    println!("{}", Figures::measure(dir.path())?);
    print_legend(&arguments).await?;
    let mut results = Results::new(arguments.sizes(), arguments.stores());
    let compared = unless_stopped(compare(&arguments, &groups, real, dir.path(), &mut results)).await;
    // Also where a later load failed: the others took their time.
    print!("{results}");
    compared
}

async fn print_legend(arguments: &Arguments) -> anyhow::Result<()> {
    println!("Aspen {}.", arguments.commit);
    if arguments.stores().contains(&Store::Etcd) {
        println!("etcd {}.", etcd::version(&arguments.etcd).await?);
    }
    println!(
        "A cell has the median and the range of the rounds. docs/internals/benchmarks.md says what each row includes."
    );
    Ok(())
}

async fn compare(
    arguments: &Arguments,
    groups: &[Vec<Load>],
    real: Option<Values>,
    dir: &Path,
    results: &mut Results,
) -> anyhow::Result<()> {
    let mut stores = arguments.stores();
    for loads in groups {
        for _ in 0..arguments.rounds(loads[0]) {
            for &store in &stores {
                let data = tempfile::tempdir_in(dir)?;
                let measure = async |mut nodes: Nodes| {
                    // Keys become older only by waiting for checkpoints.
                    if arguments.no_costs && !matches!(loads[0], Load::OlderGet(_)) {
                        nodes.write_delay = Duration::ZERO;
                    }
                    let bench = Bench::new(nodes, data.path(), arguments.sizes(), real.clone()).await?;
                    run(arguments, loads, store, bench, results).await
                };
                with_cluster(arguments, store, data.path(), measure).await.context(store)?;
            }
            // No store always runs first.
            stores.reverse();
        }
    }
    Ok(())
}

async fn with_cluster(
    arguments: &Arguments,
    store: Store,
    dir: &Path,
    measure: impl AsyncFnOnce(Nodes) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut launch = Launch { launcher: arguments.launcher(dir), ..arguments.launch.clone() };
    let (Store::Aspen(threads) | Store::Baseline(threads)) = store else {
        let cluster = if arguments.plain {
            EtcdCluster::start(&launch.launcher, &arguments.etcd, &[], dir).await?
        } else {
            EtcdCluster::start_secured(&launch.launcher, &arguments.etcd, dir).await?
        };
        return measure(cluster.nodes().await?).await;
    };
    if let (Store::Baseline(_), Some(programs)) = (store, &arguments.baseline) {
        launch.programs.clone_from(programs);
    }
    launch.node_flags.get_or_insert_default().push_str(&format!(" --threads {threads}"));
    // The nodes end in order, because a build that records a profile writes it only then.
    let (measured, stopped) = if arguments.plain {
        let cluster = AspenCluster::start(&launch, dir).await?;
        (measure(cluster.nodes().await?).await, cluster.stop().await)
    } else {
        let (servers, nodes) = aspen::start_secured(&launch, dir).await?;
        (measure(nodes).await, Process::stop_all(servers).await)
    };
    if let Err(error) = stopped {
        eprintln!("{store}: {error:#}");
    }
    measured
}

async fn run(
    arguments: &Arguments,
    loads: &[Load],
    store: Store,
    mut bench: Bench,
    results: &mut Results,
) -> anyhow::Result<()> {
    if !arguments.instructions {
        bench.prepare(loads).await?;
    }
    for &load in loads {
        let name = load.name(&arguments.sizes());
        let figures = if arguments.instructions {
            bench.count_instructions(load).await
        } else if arguments.system_calls {
            bench.count_system_calls(load).await
        } else {
            bench.measure(load).await
        };
        let mut figures = figures.context(name.clone())?;
        figures.retain(|figure, _| figure.is_timing() || !arguments.no_costs);
        let shown = figures.iter().map(|(figure, value)| format!("{} {}", number(*value), figure.heading()));
        eprintln!("{store}: {name}: {}", shown.collect::<Vec<_>>().join(", "));
        results.add(load, store, figures);
    }
    Ok(())
}

impl Arguments {
    fn stores(&self) -> Vec<Store> {
        let mut stores = Vec::new();
        if self.system != Some(System::Etcd) {
            stores.extend(self.threads.iter().copied().map(Store::Aspen));
        }
        if self.baseline.is_some() {
            stores.push(Store::Baseline(self.threads[0]));
        }
        if self.system != Some(System::Aspen) && !self.instructions {
            stores.push(Store::Etcd);
        }
        stores
    }

    /// The command that the nodes are started through.
    fn launcher(&self, dir: &Path) -> Vec<String> {
        if self.instructions {
            return callgrind::launcher(dir);
        }
        let Some(delay_ms) = self.sync_delay_ms else { return Vec::new() };
        // A preloaded library would not reach etcd, which bypasses libc. strace stops a new thread at every
        // call until its first traced one, so two calls that threads begin with are traced too.
        let strace = format!(
            "strace --daemonize --follow-forks --seccomp-bpf --output=/dev/null \
             --trace=fsync,fdatasync,set_robust_list,sigaltstack --inject=fsync,fdatasync:delay_exit={delay_ms}ms"
        );
        strace.split(' ').map(String::from).collect()
    }

    /// All loads. Those of one group run on the same fresh cluster.
    fn groups(&self) -> Vec<Vec<Load>> {
        let mut small = [[1, 64, 256].map(Load::Put), [1, 64, 256].map(Load::Get)].concat();
        small.extend([Load::StaleGet(256), Load::Event, Load::List]);
        // The pages come first, because etcd keeps the memory of a list in one reply for a while.
        let created =
            |content| vec![Load::Create(content), Load::PagedList(content), Load::WholeList(content)];
        let mut groups = vec![small, created(Content::Random)];
        groups.extend(self.values.is_some().then(|| created(Content::Real)));
        if self.instructions {
            // The work of the other loads depends on their time, or takes too long.
            groups[0].retain(|load| !matches!(load, Load::Event | Load::List));
            // Only a count of instructions leaves out the idle work during the pauses.
            groups[0].push(Load::PausedPut);
            groups.push(vec![Load::Update]);
        } else {
            groups.extend([
                [1, 256].map(Load::OlderGet).into(),
                vec![Load::Idle],
                vec![Load::SteadyPuts],
                vec![Load::SteadyUpdates],
                vec![Load::Update, Load::UpdateBesideLists],
                vec![Load::Bulk(Member::Leader), Load::Bulk(Member::Follower)],
                (1..=self.steps.unwrap_or(self.by_length(2, 10))).map(Load::Grow).collect(),
                Step::ALL.map(Load::Lease).into(),
            ]);
            if !self.plain {
                groups.push(vec![Load::Login(Credential::Token), Load::Login(Credential::Password)]);
            }
            // It comes last, because a build whose watches never catch up ends the run.
            groups.push(vec![Load::Resume]);
        }
        if self.quick && self.only.is_empty() {
            for loads in &mut groups {
                loads.retain(|load| {
                    !load.is_steady()
                        && !matches!(
                            load,
                            Load::Put(64) | Load::Get(64) | Load::Bulk(_) | Load::Grow(_) | Load::Lease(_)
                        )
                });
            }
        }
        groups
    }

    fn selected_groups(&self) -> anyhow::Result<Vec<Vec<Load>>> {
        let (sizes, mut groups) = (self.sizes(), self.groups());
        let names: Vec<String> = groups.iter().flatten().map(|load| load.name(&sizes)).collect();
        let is_selected = |load: &Load| load.is_selected(&sizes, &self.only);
        for loads in &mut groups {
            // A step of growth or of the leases needs the steps before it, and a list needs its creations.
            loads.truncate(loads.iter().rposition(is_selected).map_or(0, |last| last + 1));
            loads.retain(|load| {
                is_selected(load) || matches!(load, Load::Create(_) | Load::Grow(_) | Load::Lease(_))
            });
        }
        groups.retain(|loads| !loads.is_empty());
        ensure!(
            !groups.is_empty(),
            "--only matches no load. Those with real values need --values, and the loads of this run are: {}",
            names.join("; ")
        );
        Ok(groups)
    }

    fn rounds(&self, load: Load) -> u64 {
        // One round of these takes minutes.
        let is_long = load.is_steady() || matches!(load, Load::Grow(_) | Load::Lease(_));
        self.rounds.unwrap_or(if is_long { 1 } else { self.by_length(1, 5) })
    }

    fn sizes(&self) -> Sizes {
        let duration = Duration::from_secs(self.seconds.unwrap_or(self.by_length(2, 4)));
        let objects = if self.instructions { 2_000 } else { self.by_length(10_000, 40_000) };
        Sizes {
            duration: (!self.instructions).then_some(duration),
            objects: self.objects.unwrap_or(objects),
            events: self.events.unwrap_or(self.by_length(200, 500)),
            bulk_puts: self.by_length(300, 1_000),
        }
    }

    fn by_length(&self, quick: u64, full: u64) -> u64 {
        if self.quick { quick } else { full }
    }
}
