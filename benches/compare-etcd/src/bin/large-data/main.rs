//! Measures backups and new members with gigabytes of real values. One cluster of each store grows through
//! all its sizes.

mod report;
mod stage;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::{Parser, value_parser};
use compare_etcd::interrupt::unless_stopped;
use compare_etcd::loads::kubernetes::Objects;
use compare_etcd::loads::light::WINDOW;
use compare_etcd::machine;
use compare_etcd::store::Cluster;
use compare_etcd::store::aspen::{AspenCluster, Launch};
use compare_etcd::store::etcd::{self, EtcdCluster};
use site_programs::values::Values;

use self::report::{ASPEN, ETCD, Report};
use self::stage::{PREFIX, Stage};

/// Transactions fill etcd with few entries. With its default count, it would keep all of them in memory, and
/// send a new member its log instead of a snapshot.
const ETCD_SNAPSHOT_COUNT: u64 = 5_000;

/// Measures a backup and a new member at each size, and light writes beside them.
///
/// The script sets --aspen, --etcd and --data-dir, and reads relative paths from the repository's root.
#[derive(Parser)]
#[command(name = "compare-etcd.sh --large-data", args_override_self = true)]
struct Arguments {
    /// The real values to store, one in base64 on each line.
    #[arg(long, value_name = "FILE")]
    values: PathBuf,
    /// The sizes of Aspen's values in all, such as 0.5,3,10.
    #[arg(long, value_delimiter = ',', required_unless_present = "etcd_gib")]
    gib: Vec<f64>,
    /// The same for etcd, which runs first. Without it, Aspen runs alone.
    #[arg(long, value_delimiter = ',', value_name = "GIB")]
    etcd_gib: Vec<f64>,
    /// Leave out the new member above this size. It takes the most disk space.
    #[arg(long, value_name = "GIB")]
    new_member_max_gib: Option<f64>,
    /// Seconds of light writes at rest.
    #[arg(long, default_value_t = 15, value_parser = value_parser!(u64).range(WINDOW.as_secs()..))]
    seconds: u64,
    /// Where the data and the backups are kept while this runs.
    #[arg(long, default_value = ".")]
    data_dir: PathBuf,
    #[command(flatten)]
    launch: Launch,
    /// The program etcd. etcdctl is taken from the PATH.
    #[arg(long, default_value = "etcd")]
    etcd: PathBuf,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    for sizes in [&arguments.gib, &arguments.etcd_gib] {
        let are_positive = sizes.iter().all(|gib| gib.is_finite() && *gib > 0.0);
        ensure!(
            are_positive && sizes.is_sorted_by(|a, b| a < b),
            "the sizes {sizes:?} must ascend from above 0"
        );
    }
    let values = Values::read(&arguments.values)?;
    let dir = tempfile::Builder::new().prefix("large-data.").tempdir_in(&arguments.data_dir)?;
    println!("{}", machine::Figures::measure(dir.path())?);
    let mut run = Run { arguments, values, report: Report::new() };
    unless_stopped(async {
        // Aspen's results are of use without etcd's.
        let etcd = run.etcd(dir.path()).await.inspect_err(|error| eprintln!("{error:#}"));
        run.aspen(dir.path()).await.and(etcd)
    })
    .await
}

struct Run {
    arguments: Arguments,
    values: Values,
    report: Report,
}

impl Run {
    async fn etcd(&mut self, dir: &Path) -> anyhow::Result<()> {
        let sizes = self.arguments.etcd_gib.clone();
        let Some(largest) = sizes.last() else { return Ok(()) };
        println!("etcd {}.", etcd::version(&self.arguments.etcd).await?);
        // Its file is larger than its values, and grows further during a backup.
        let quota_bytes = (2 * largest.ceil() as u64 + 2) << 30;
        let flags = [
            format!("--snapshot-count={ETCD_SNAPSHOT_COUNT}"),
            format!("--quota-backend-bytes={quota_bytes}"),
        ];
        let dir = tempfile::tempdir_in(dir)?;
        let cluster = EtcdCluster::start(&[], &self.arguments.etcd, &flags, dir.path()).await?;
        self.grow(ETCD, cluster, &sizes, dir.path()).await
    }

    async fn aspen(&mut self, dir: &Path) -> anyhow::Result<()> {
        let sizes = self.arguments.gib.clone();
        if sizes.is_empty() {
            return Ok(());
        }
        let cluster = AspenCluster::start(&self.arguments.launch, dir).await?;
        self.grow(ASPEN, cluster, &sizes, dir).await
    }

    async fn grow(
        &mut self,
        store: &'static str,
        mut cluster: impl Cluster,
        sizes: &[f64],
        dir: &Path,
    ) -> anyhow::Result<()> {
        let mut objects = Objects::new(PREFIX, self.values.clone());
        for &gib in sizes {
            self.report.begin(store, gib);
            let stage = Stage {
                arguments: &self.arguments,
                cluster: &mut cluster,
                objects: &mut objects,
                report: &mut self.report,
                dir,
                gib,
            };
            stage.measure().await.with_context(|| format!("{store} failed with {gib} GiB"))?;
        }
        Ok(())
    }
}
