//! Puts the same loads on three nodes of Aspen and on three of etcd, and prints how they compare.
//!
//! Both write to the same disk with fsync on. Only one cluster runs at a time, so that nothing that it does in the
//! background counts for the other. The clusters alternate, so that a busy neighbour troubles both.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Parser, value_parser};
use compare_etcd::bench::Bench;
use compare_etcd::cores;
use compare_etcd::goals::Figure;
use compare_etcd::interrupt::unless_stopped;
use compare_etcd::loads::leases::Step;
use compare_etcd::loads::{IN_FLIGHT, Load, Sizes};
use compare_etcd::machine::Figures;
use compare_etcd::store::aspen::{AspenCluster, Launch};
use compare_etcd::store::etcd::{self, EtcdCluster};
use compare_etcd::store::{Nodes, System};
use compare_etcd::table::{Results, number};

/// Compares Aspen with etcd. The nodes inherit the environment.
#[derive(Parser)]
#[command(name = "compare-etcd.sh")]
struct Arguments {
    /// Shorter runs and less growth: about three minutes. It leaves out the leases and 64 puts or gets in flight,
    /// unless --only names them.
    #[arg(long)]
    quick: bool,
    /// Only loads whose names contain this, such as "put, 256", "create", "update" or "watchers". Can be repeated.
    #[arg(long, value_name = "NAME")]
    only: Vec<String>,
    /// Only this store, without ratios.
    #[arg(long)]
    system: Option<System>,
    /// Instead of the comparison, measure reads of a single node of Aspen on one core and on two.
    #[arg(long, conflicts_with_all = ["system", "rounds"])]
    cores: bool,
    /// How often each load runs on each store [default: 2; 1 for growth, leases and --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    rounds: Option<u64>,
    /// Seconds of each load that has no count [default: 4; 2 with --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Steps of growth [default: 10; 2 with --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    steps: Option<u64>,
    /// Objects that each step of growth creates [default: 40000; 20000 with --quick].
    #[arg(long, value_parser = value_parser!(u64).range(1..))]
    step_objects: Option<u64>,
    /// Objects that Kubernetes' updates change.
    #[arg(long, default_value_t = 40_000, value_parser = value_parser!(u64).range(IN_FLIGHT as u64..))]
    objects: u64,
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
    let dir = tempfile::Builder::new().prefix("compare-etcd.").tempdir_in(&arguments.data_dir);
    let dir = dir.with_context(|| format!("no directory in {}", arguments.data_dir.display()))?;
    println!("{}", Figures::measure(dir.path())?);
    if arguments.cores {
        return unless_stopped(async {
            let table = cores::measure(&arguments.launch, dir.path(), &groups[0], arguments.sizes()).await?;
            println!("A single node of Aspen {}. The client is not pinned.\n\n{table}", arguments.commit);
            Ok(())
        })
        .await;
    }
    print_legend(&arguments).await?;
    let mut results = Results::new(arguments.sizes());
    let compared = unless_stopped(compare(&arguments, &groups, dir.path(), &mut results)).await;
    // Also where a later load failed: the others took their time.
    print!("{results}");
    compared
}

async fn print_legend(arguments: &Arguments) -> anyhow::Result<()> {
    let aspen = format!("Aspen {}", arguments.commit);
    match arguments.system {
        Some(System::Aspen) => println!("{aspen}."),
        Some(System::Etcd) => println!("etcd {}.", etcd::version(&arguments.etcd).await?),
        None => println!(
            "A cell is {aspen} / etcd {} = their ratio, with the goal in parentheses. Bold meets it.",
            etcd::version(&arguments.etcd).await?
        ),
    }
    println!(
        "Requests share one connection to each of three nodes; a single request goes to the leader. CPU time and \
         written bytes are of all nodes, until their checkpoints and compaction have settled. The bytes are the block \
         device's, so other programs add to them. Peak memory is of one node. Figures are medians of the rounds."
    );
    Ok(())
}

async fn compare(
    arguments: &Arguments,
    groups: &[Vec<Load>],
    dir: &Path,
    results: &mut Results,
) -> anyhow::Result<()> {
    let systems =
        System::ALL.into_iter().filter(|system| arguments.system.is_none_or(|only| only == *system));
    for loads in groups {
        for system in (0..arguments.rounds(loads[0])).flat_map(|_| systems.clone()) {
            let data = tempfile::tempdir_in(dir)?;
            let mut run = async |nodes| run(arguments, loads, system, nodes, data.path(), results).await;
            match system {
                System::Aspen => {
                    let cluster = AspenCluster::start(&arguments.launch, data.path()).await?;
                    run(cluster.nodes().await?).await.context("Aspen")?;
                }
                System::Etcd => {
                    let cluster = EtcdCluster::start(&arguments.etcd, data.path()).await?;
                    run(cluster.nodes().await?).await.context("etcd")?;
                }
            }
        }
    }
    Ok(())
}

async fn run(
    arguments: &Arguments,
    loads: &[Load],
    system: System,
    nodes: Nodes,
    dir: &Path,
    results: &mut Results,
) -> anyhow::Result<()> {
    let mut bench = Bench::new(nodes, dir, arguments.sizes()).await?;
    bench.prepare(loads).await?;
    for load in loads {
        let measured = bench.measure(*load).await?;
        let shown = |figure: &Figure| Some(format!("{} {}", number(figure.of(&measured)?), figure.heading()));
        let figures: Vec<String> = Figure::ALL.iter().filter_map(shown).collect();
        eprintln!("{system:?}: {}: {}", load.name(&arguments.sizes()), figures.join(", "));
        results.add(*load, system, measured);
    }
    Ok(())
}

impl Arguments {
    /// All loads. Those of one group run on the same fresh cluster.
    fn groups(&self) -> Vec<Vec<Load>> {
        if self.cores {
            return vec![cores::LOADS.into()];
        }
        let mut small = [[1, 64, 256].map(Load::Put), [1, 64, 256].map(Load::Get)].concat();
        small.extend([Load::StaleGet(256), Load::Event, Load::List]);
        let mut groups = vec![
            small,
            vec![Load::Update, Load::UpdateBesideLists],
            (1..=self.steps.unwrap_or(self.by_length(2, 10))).map(Load::Create).collect(),
            Step::ALL.map(Load::Lease).into(),
        ];
        if self.quick && self.only.is_empty() {
            for loads in &mut groups {
                loads.retain(|load| !matches!(load, Load::Put(64) | Load::Get(64) | Load::Lease(_)));
            }
        }
        groups
    }

    fn selected_groups(&self) -> anyhow::Result<Vec<Vec<Load>>> {
        let (sizes, mut groups) = (self.sizes(), self.groups());
        let names: Vec<String> = groups.iter().flatten().map(|load| load.name(&sizes)).collect();
        let is_selected = |load: &Load| load.is_selected(&sizes, &self.only);
        for loads in &mut groups {
            // A step of growth or of the leases needs the steps before it.
            loads.truncate(loads.iter().rposition(is_selected).map_or(0, |last| last + 1));
            loads.retain(|load| is_selected(load) || matches!(load, Load::Create(_) | Load::Lease(_)));
        }
        groups.retain(|loads| !loads.is_empty());
        ensure!(!groups.is_empty(), "--only matches no load. The loads are: {}", names.join("; "));
        Ok(groups)
    }

    fn rounds(&self, load: Load) -> u64 {
        // One round of these takes minutes.
        let is_long = matches!(load, Load::Create(_) | Load::Lease(_));
        self.rounds.unwrap_or(if is_long { 1 } else { self.by_length(1, 2) })
    }

    fn sizes(&self) -> Sizes {
        Sizes {
            duration: Duration::from_secs(self.seconds.unwrap_or(self.by_length(2, 4))),
            objects: self.objects,
            step_objects: self.step_objects.unwrap_or(self.by_length(20_000, 40_000)),
            events: self.events.unwrap_or(self.by_length(200, 500)),
        }
    }

    fn by_length(&self, quick: u64, full: u64) -> u64 {
        if self.quick { quick } else { full }
    }
}
