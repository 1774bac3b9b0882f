//! Whether a second core helps a single node of Aspen to serve reads.

use std::path::Path;

use anyhow::{Context, ensure};
use comfy_table::Table;
use comfy_table::presets::ASCII_MARKDOWN;

use crate::bench::{Bench, Measured};
use crate::loads::{Load, Sizes};
use crate::store::aspen::{AspenCluster, Launch};

/// A get costs the client about as much as the node. The two ranges cost it next to nothing.
pub const LOADS: [Load; 3] = [Load::Get(256), Load::Count(16), Load::Filter(16)];

/// Runs the loads on a node that is pinned to one core, and then on a node that is pinned to two.
pub async fn measure(launch: &Launch, dir: &Path, loads: &[Load], sizes: Sizes) -> anyhow::Result<Table> {
    let allowed = procfs::process::Process::myself()?.status()?.cpus_allowed_list;
    let allowed = allowed.context("the kernel does not say which cores this program may use")?;
    let cores: Vec<u32> = allowed.into_iter().flat_map(|(first, last)| first..=last).collect();
    ensure!(cores.len() >= 2, "--cores needs two cores, and this program may use only one");
    let mut runs = [Vec::new(), Vec::new()];
    for (count, run) in (1..).zip(&mut runs) {
        let launch = Launch { cores: cores[..count].to_vec(), ..launch.clone() };
        let node = AspenCluster::alone(&launch, &dir.join(format!("cores-{count}"))).await?;
        let mut bench = Bench::new(node.nodes().await?, dir, sizes).await?;
        bench.prepare(loads).await?;
        for load in loads {
            run.push(bench.measure(*load).await?);
        }
    }
    let mut table = Table::new();
    table.load_style(ASCII_MARKDOWN);
    table.set_header([
        "load",
        "one core: op/s",
        "node's cores",
        "client's cores",
        "two cores: op/s",
        "node's cores",
        "client's cores",
        "ratio",
    ]);
    for (load, (one, two)) in loads.iter().zip(runs[0].iter().zip(&runs[1])) {
        let ratio = format!("{:.2}", two.timed.ops_per_s() / one.timed.ops_per_s());
        table.add_row([load.name(&sizes)].into_iter().chain(cells(one)).chain(cells(two)).chain([ratio]));
    }
    Ok(table)
}

fn cells(measured: &Measured) -> [String; 3] {
    let cores = |cpu_s: f64| format!("{:.2}", cpu_s / measured.timed.elapsed.as_secs_f64());
    [format!("{:.0}", measured.timed.ops_per_s()), cores(measured.cpu_s), cores(measured.client_cpu_s)]
}
