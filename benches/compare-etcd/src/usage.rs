//! What the nodes use for a load: CPU time, memory, traffic, and writes to the block device, including
//! deferred work.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use procfs::process::Process;
use rustix::fs::{major, minor, syncfs};

/// Time over which the nodes must be quiet to count as settled.
const QUIET_WINDOW: Duration = Duration::from_millis(500);

/// Cores that idle nodes stay below, all together. Heartbeats take up to a tenth on a slow machine.
const QUIET_MAX_CORES: f64 = 0.15;

/// Bytes that idle nodes pass to write calls in one window, all together. Heartbeats take a few thousand.
const QUIET_MAX_BYTES: u64 = 128 * 1024;

/// Time for the nodes to settle. It allows for a scrub of several gigabytes.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Time between two samples of a peak.
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);

/// The kernel counts in this unit, whatever the device's own sector size is.
const SECTOR_BYTES: u64 = 512;

/// CPU time that these processes have used.
pub fn cpu_s(pids: &[u32]) -> anyhow::Result<f64> {
    let of = |pid: &u32| {
        let time = clock_getcpuclockid(Pid::from_raw(i32::try_from(*pid)?)).and_then(|clock| clock.now());
        Ok(Duration::from(time.with_context(|| format!("process {pid} has ended"))?).as_secs_f64())
    };
    pids.iter().map(of).sum()
}

/// The most memory that one of these processes has had resident since its start or the last reset.
pub fn peak_memory_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    pids.iter().try_fold(0, |peak, pid| Ok(peak.max(process(*pid)?.status()?.vmhwm.unwrap_or(0) * 1_024)))
}

/// The most memory that one of these processes has resident now, without mapped files. Fails if one has
/// ended.
pub fn anonymous_memory_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    pids.iter().try_fold(0, |most, pid| {
        let kib = process(*pid)?.status()?.rssanon.with_context(|| format!("process {pid} has ended"))?;
        Ok(most.max(kib * 1_024))
    })
}

/// The disk space that a file or a directory takes.
pub fn disk_bytes(path: &Path) -> io::Result<u64> {
    let metadata = path.symlink_metadata()?;
    let mut bytes = metadata.blocks() * SECTOR_BYTES;
    if metadata.is_dir() {
        for entry in std::fs::read_dir(path)? {
            match disk_bytes(&entry?.path()) {
                // A node deletes snapshots and segments at any time.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                more => bytes += more?,
            }
        }
    }
    Ok(bytes)
}

/// Does the work, and also returns the highest sample from its beginning to its end.
pub async fn peak_during<T>(
    work: impl Future<Output = anyhow::Result<T>>,
    sample: impl Fn() -> anyhow::Result<u64>,
) -> anyhow::Result<(T, u64)> {
    let (mut work, mut peak) = (std::pin::pin!(work), sample()?);
    loop {
        let done = tokio::time::timeout(SAMPLE_PERIOD, &mut work).await;
        peak = peak.max(sample()?);
        if let Ok(done) = done {
            return Ok((done?, peak));
        }
    }
}

/// Lowers the high-water mark of each process to what it has resident now.
pub fn reset_peak_memory(pids: &[u32]) -> anyhow::Result<()> {
    pids.iter().try_for_each(|pid| {
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5")
            .with_context(|| format!("cannot reset the peak memory of process {pid}"))
    })
}

/// Syncs the file system of a directory, and returns the bytes that anyone has written to its block device.
/// Returns `None` for a file system that names no block device, such as tmpfs, overlayfs or btrfs.
pub fn synced_device_bytes(dir: &Path) -> anyhow::Result<Option<u64>> {
    let dir = File::open(dir)?;
    syncfs(&dir)?;
    let device = dir.metadata()?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let Ok(stat) = std::fs::read_to_string(&path) else { return Ok(None) };
    let sectors = stat.split_whitespace().nth(6).and_then(|field| field.parse::<u64>().ok());
    Ok(Some(sectors.with_context(|| format!("{path} has no count of written sectors"))? * SECTOR_BYTES))
}

/// What anyone in this network namespace has sent over loopback.
pub fn loopback() -> anyhow::Result<procfs::net::DeviceStatus> {
    procfs::net::dev_status()?.remove("lo").context("/proc/net/dev does not list the interface lo")
}

/// Waits for `delay`, in which deferred work begins at the latest, and then until the processes are quiet.
/// Returns the CPU time that they used meanwhile beyond that of idling, so that a store is not charged for a
/// longer wait.
pub async fn settle(pids: &[u32], delay: Duration) -> anyhow::Result<f64> {
    let (began, cpu_at_start_s) = (Instant::now(), cpu_s(pids)?);
    tokio::time::sleep(delay).await;
    loop {
        let (from, cpu_before_s, written_before) = (Instant::now(), cpu_s(pids)?, write_call_bytes(pids)?);
        tokio::time::sleep(QUIET_WINDOW).await;
        let cpu_now_s = cpu_s(pids)?;
        let cores = (cpu_now_s - cpu_before_s) / from.elapsed().as_secs_f64();
        if cores < QUIET_MAX_CORES && write_call_bytes(pids)? - written_before < QUIET_MAX_BYTES {
            return Ok((cpu_now_s - cpu_at_start_s - cores * began.elapsed().as_secs_f64()).max(0.0));
        }
        ensure!(
            began.elapsed() < SETTLE_TIMEOUT,
            "the nodes are still busy {} s after the load, with {cores:.2} cores",
            SETTLE_TIMEOUT.as_secs()
        );
    }
}

fn write_call_bytes(pids: &[u32]) -> anyhow::Result<u64> {
    pids.iter().map(|pid| Ok(process(*pid)?.io()?.wchar)).sum()
}

fn process(pid: u32) -> anyhow::Result<Process> {
    Process::new(i32::try_from(pid)?).with_context(|| format!("process {pid} has ended"))
}
