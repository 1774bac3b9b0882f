//! Counts the instructions and allocations of nodes with Valgrind's callgrind, which needs no hardware
//! counters.
//!
//! Only user space is counted. Allocations are found by the names of functions, so the program needs its
//! symbols.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::process::Command;

use crate::drive::STALL_TIMEOUT;
use crate::figure::{Figure, Figures};

/// The time over which the work of idle nodes is counted: two heartbeats.
const IDLE_WINDOW: Duration = Duration::from_secs(4);

/// A node runs some tens of times slower, so its timers would start that much more work for each operation.
const RARE_TIMERS: [&str; 4] = [
    "ASPEN_RAFT__HEARTBEAT_INTERVAL_MS=2000",
    "ASPEN_RAFT__ELECTION_TIMEOUT_MIN_MS=20000",
    "ASPEN_RAFT__ELECTION_TIMEOUT_MAX_MS=30000",
    "ASPEN_STORAGE_OPTIONS__CHECKPOINT_INTERVAL_MS=600000",
];

/// The functions of glibc, mimalloc and jemalloc that allocate, without their prefixes and suffixes.
const ALLOCATING: [&str; 7] =
    ["malloc", "calloc", "zalloc", "realloc", "posix_memalign", "mallocx", "rallocx"];

/// The command that a node's own command is appended to. Its files go into `dir`.
pub fn launcher(dir: &Path) -> Vec<String> {
    let valgrind = [
        "valgrind",
        "--quiet",
        "--tool=callgrind",
        "--instr-atstart=no",
        "--separate-recs=1",
        "--read-inline-info=no",
        "--compress-strings=no",
    ];
    let files = [format!("--callgrind-out-file={}/callgrind.%p", dir.display()), pipes_flag(dir)];
    ["env"].into_iter().chain(RARE_TIMERS).chain(valgrind).map(String::from).chain(files).collect()
}

fn pipes_flag(dir: &Path) -> String {
    format!("--vgdb-prefix={}/vgdb", dir.display())
}

/// Sends a monitor command to each node, and waits until it has been carried out.
pub async fn send(dir: &Path, pids: &[u32], command: &str) -> anyhow::Result<()> {
    let sent = pids.iter().map(async |pid| {
        let mut vgdb = Command::new("vgdb");
        vgdb.args([&pipes_flag(dir), &format!("--pid={pid}"), command]).kill_on_drop(true);
        let output = tokio::time::timeout(STALL_TIMEOUT, vgdb.output()).await??;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    });
    futures_util::future::try_join_all(sent).await.map(drop).with_context(|| format!("vgdb {command} failed"))
}

/// Counts what all nodes do during `work`, less what they do in the same time when they are idle.
pub async fn count<T>(
    dir: &Path,
    pids: &[u32],
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<(T, Figures)> {
    send(dir, pids, "zero").await?;
    let began = Instant::now();
    let done = work.await?;
    let idle_windows = began.elapsed().div_duration_f64(IDLE_WINDOW);
    let mut counts = totals(dir, pids).await?;
    // One window may hold a rare check, or work that the load has deferred.
    let (first, second) = (idle_totals(dir, pids).await?, idle_totals(dir, pids).await?);
    for (figure, count) in &mut counts {
        *count -= first[figure].min(second[figure]) * idle_windows;
    }
    Ok((done, counts))
}

async fn idle_totals(dir: &Path, pids: &[u32]) -> anyhow::Result<Figures> {
    send(dir, pids, "zero").await?;
    tokio::time::sleep(IDLE_WINDOW).await;
    totals(dir, pids).await
}

/// The counts of all nodes since the command `zero`.
async fn totals(dir: &Path, pids: &[u32]) -> anyhow::Result<Figures> {
    send(dir, pids, "dump").await?;
    let mut dumps = String::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        // A dump is named callgrind.PID.NUMBER.
        if path.file_stem().is_some_and(|stem| stem.to_string_lossy().starts_with("callgrind.")) {
            dumps += &std::fs::read_to_string(&path)?;
            std::fs::remove_file(path)?;
        }
    }
    let (instructions, allocations) = parse(&dumps).context("a dump of callgrind has an unknown format")?;
    ensure!(allocations > 0, "callgrind saw no allocation; use an aspen-node that is not stripped");
    Ok([(Figure::Instructions, instructions as f64 / 1e3), (Figure::Allocations, allocations as f64)].into())
}

/// Returns the instructions, and the calls from Rust into the allocator.
fn parse(dumps: &str) -> Option<(u64, u64)> {
    let first_number = |text: &str| text.split_whitespace().next()?.parse::<u64>().ok();
    let (mut caller, mut callee, mut instructions, mut allocations) = ("", "", 0, 0);
    for (key, rest) in dumps.lines().filter_map(|line| line.split_once(['=', ':'])) {
        match key {
            "fn" => caller = rest,
            "cfn" => callee = rest,
            "calls" if caller.contains("::") && allocates(callee) => allocations += first_number(rest)?,
            "totals" => instructions += first_number(rest)?,
            _ => {}
        }
    }
    Some((instructions, allocations))
}

fn allocates(function: &str) -> bool {
    // A depth of recursion or a symbol's version may follow the name.
    let name = function.split(['\'', '@']).next().unwrap_or(function);
    ALLOCATING
        .contains(&name.trim_start_matches("mi_").trim_start_matches("_rjem_").trim_end_matches("_aligned"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_allocation_counts_once_with_any_allocator() {
        let dump = "fn=a::b\ncfn=realloc\ncalls=1 0\ncfn=mi_malloc_aligned\ncalls=2 0\ncfn=_rjem_mallocx'2\ncalls=4 0\n\
                    cfn=free\ncalls=8 0\nfn=realloc\ncfn=malloc\ncalls=16 0\ntotals: 100\n";
        assert_eq!(parse(&dump.repeat(2)), Some((200, 14)));
    }
}
