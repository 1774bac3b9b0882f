//! Remembers at which addresses other nodes answer a caller that they have sent nothing to. Every member asks
//! for this every few seconds, while the answer changes only when an operator changes a router.
//!
//! # Invariants
//! - A call waits at most `FIRST_WAIT_MS`. A probe that takes longer goes on, and counts for later calls.
//! - Only the targets of the last call are remembered.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use std::time::Duration;

use aspen_model::PublicKey;
use aspen_store::mutex::lock;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How long a node has to answer a probe. It allows for a router's full queue, and for a lost packet.
pub(super) const PROBE_TIMEOUT_MS: u64 = 5_000;

/// How long callers wait for the first probe of a target. A closed router never answers, so this delays the
/// doctor.
const FIRST_WAIT_MS: u64 = 250;

/// How long a target counts as open before it is probed again. Operators rarely close a port.
const OPEN_FOR_MS: u64 = 300_000;

/// How long a target counts as closed before it is probed again. The members diagnose every ten seconds, so
/// they notice a newly forwarded port within a minute.
const CLOSED_FOR_MS: u64 = 45_000;

const _: () = assert!(PROBE_TIMEOUT_MS < CLOSED_FOR_MS);

/// An address at which a node may answer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub key: PublicKey,
    pub addr: SocketAddr,
    /// The IP addresses that the node announces. Once it has moved, earlier results do not apply, although an
    /// outdated name still gives `addr`.
    pub announced: BTreeSet<IpAddr>,
}

/// The results of the probes of other nodes' addresses.
#[derive(Default)]
pub struct OpenPorts(Mutex<BTreeMap<Target, Probe>>);

/// The latest probe of a target.
#[derive(Clone)]
struct Probe {
    began: Instant,
    /// The result of the last probe that has ended.
    is_open: watch::Receiver<Option<bool>>,
}

impl OpenPorts {
    /// Returns those of `targets` that are open. It runs `probe` for each whose result is missing or old.
    pub(super) async fn among(
        &self,
        targets: BTreeSet<Target>,
        probe: impl Fn(&Target) -> BoxFuture<'static, bool>,
    ) -> BTreeSet<Target> {
        let probes = {
            let mut probes = lock(&self.0);
            probes.retain(|target, _| targets.contains(target));
            for target in targets {
                let last = probes.get(&target);
                if last.is_none_or(Probe::is_old) {
                    let next = Probe::start(probe(&target), last.and_then(Probe::result));
                    probes.insert(target, next);
                }
            }
            probes.clone()
        };
        let mut open = BTreeSet::new();
        for (target, mut probe) in probes {
            let deadline = probe.began + Duration::from_millis(FIRST_WAIT_MS);
            timeout_at(deadline, probe.is_open.wait_for(Option::is_some)).await.ok();
            if probe.result() == Some(true) {
                open.insert(target);
            }
        }
        open
    }
}

impl Probe {
    /// Runs `probing` in the background. Until it ends, the result is `previous`.
    fn start(probing: BoxFuture<'static, bool>, previous: Option<bool>) -> Self {
        let (sender, is_open) = watch::channel(previous);
        tokio::spawn(async move { sender.send_replace(Some(probing.await)) });
        Self { began: Instant::now(), is_open }
    }

    fn result(&self) -> Option<bool> {
        *self.is_open.borrow()
    }

    fn is_old(&self) -> bool {
        let valid_ms = if self.result() == Some(true) { OPEN_FOR_MS } else { CLOSED_FOR_MS };
        self.began.elapsed() >= Duration::from_millis(valid_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::sleep;

    use super::*;

    /// A node whose probes take a second. The tests' clock is paused.
    #[derive(Default)]
    struct Distant {
        ports: OpenPorts,
        is_forwarded: Cell<bool>,
        probes_count: Cell<u32>,
    }

    impl Distant {
        /// Lets `ms` pass, and then asks whether the node is open while it announces 192.0.2.`host`.
        async fn is_open_after(&self, ms: u64, host: u8) -> bool {
            sleep(Duration::from_millis(ms)).await;
            let announced = BTreeSet::from([IpAddr::from([192, 0, 2, host])]);
            let target = Target { key: PublicKey([1; 32]), addr: ([192, 0, 2, 1], 4601).into(), announced };
            let probe = |_: &Target| -> BoxFuture<'static, bool> {
                self.probes_count.set(self.probes_count.get() + 1);
                let is_open = self.is_forwarded.get();
                Box::pin(async move {
                    sleep(Duration::from_secs(1)).await;
                    is_open
                })
            };
            let began = Instant::now();
            let open = self.ports.among(BTreeSet::from([target]), probe).await;
            assert!(began.elapsed() <= Duration::from_millis(FIRST_WAIT_MS + 1));
            !open.is_empty()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_answer_counts_until_a_later_probe_has_failed() {
        let node = Distant { is_forwarded: true.into(), ..Distant::default() };
        assert!(!node.is_open_after(0, 1).await);
        assert!(node.is_open_after(1_000, 1).await);
        node.is_forwarded.set(false);
        assert!(node.is_open_after(CLOSED_FOR_MS, 1).await);
        assert_eq!(node.probes_count.get(), 1);
        assert!(node.is_open_after(OPEN_FOR_MS, 1).await);
        assert!(!node.is_open_after(2_000, 1).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_newly_forwarded_port_is_noticed_within_a_minute() {
        let node = Distant::default();
        assert!(!node.is_open_after(0, 1).await);
        node.is_forwarded.set(true);
        for _ in 0..5 {
            assert!(!node.is_open_after(10_000, 1).await);
        }
        assert!(node.is_open_after(2_000, 1).await);
        assert_eq!(node.probes_count.get(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_is_forgotten_when_the_node_moves() {
        let node = Distant { is_forwarded: true.into(), ..Distant::default() };
        node.is_open_after(0, 1).await;
        assert!(node.is_open_after(1_000, 1).await);
        node.is_forwarded.set(false);
        assert!(!node.is_open_after(0, 2).await);
        assert_eq!(lock(&node.ports.0).len(), 1);
    }
}
