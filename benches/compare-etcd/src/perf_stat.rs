//! Counts the system calls and context switches of nodes with `perf stat`.
//!
//! Counting adds CPU time to each event, which would favour the store that has fewer. So it never runs beside
//! a timing.

use std::process::Stdio;

use anyhow::Context;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

use crate::figure::{Figure, Figures};

const EVENTS: [(&str, Figure); 2] =
    [("raw_syscalls:sys_enter", Figure::SystemCalls), ("context-switches", Figure::Switches)];

const START_ATTEMPTS: usize = 3;

/// Counters that are running.
pub struct PerfStat(Child);

impl PerfStat {
    pub async fn start(pids: &[u32]) -> anyhow::Result<Self> {
        // perf gives up if a thread exits while it attaches.
        for _ in 0..START_ATTEMPTS {
            if let Some(perf) = start_perf(pids).await {
                return Ok(Self(perf));
            }
        }
        anyhow::bail!(
            "perf stat does not start; it needs root, and a kernel with the tracepoint raw_syscalls:sys_enter"
        )
    }

    /// The counts since the start.
    pub async fn totals(self) -> anyhow::Result<Figures> {
        let (Self(mut perf), mut totals) = (self, Figures::new());
        drop(perf.stdin.take());
        let report = String::from_utf8(perf.wait_with_output().await?.stderr)?;
        for (event, figure) in EVENTS {
            let line = report.lines().find(|line| line.contains(event));
            let count = line.and_then(|line| line.split(',').next()?.parse().ok());
            totals
                .insert(figure, count.with_context(|| format!("perf stat did not count {event}: {report}"))?);
        }
        Ok(totals)
    }
}

/// perf counts while its command runs. An echo of `cat` shows that it has begun, and the end of the input
/// stops it.
async fn start_perf(pids: &[u32]) -> Option<Child> {
    let pids: Vec<String> = pids.iter().map(u32::to_string).collect();
    let mut perf = Command::new("perf")
        .args([
            "stat",
            "-x,",
            "-e",
            &EVENTS.map(|(event, _)| event).join(","),
            "-p",
            &pids.join(","),
            "--",
            "cat",
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .ok()?;
    perf.stdin.as_mut()?.write_u8(b'\n').await.ok()?;
    perf.stdout.as_mut()?.read_u8().await.ok()?;
    Some(perf)
}
