//! Pauses the dials to a peer that has not answered for long, while the cluster works without that peer.
//!
//! Many tasks dial a dead member, each packet of a dial has 1,200 bytes, and iroh sends it to every address
//! that the member has had. So from `PERIOD` after its first unanswered dial on, a peer is dialed only in the
//! last `WINDOW` of each period. iroh forgets the old addresses in the first pause.
//!
//! # Invariants
//!
//! - A node without a quorum never pauses.
//! - A dial with a new address never pauses, and neither does one to a peer that has answered or connected.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use aspen_store::mutex::lock;
use iroh::{EndpointAddr, EndpointId};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// A returning member that cannot dial must be found within 90 s, which includes the time of one dial.
pub(super) const PERIOD: Duration = Duration::from_secs(80);

/// Every member dials an unconnected one at least every 2 s, so a window has two whole attempts.
const WINDOW: Duration = Duration::from_secs(5);

// A dial that begins in a window ends within 10 s, and iroh then needs 60 s to forget the peer.
const _: () = assert!(PERIOD.as_secs() - WINDOW.as_secs() > 10 + 60);

/// A peer that no task has tried to dial for this long starts anew. It is twice the timeout of a slow dial.
const RETENTION: Duration = Duration::from_secs(30);

/// Tracks the peers that do not answer, and whether this node can do without them.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    has_quorum: watch::Sender<bool>,
    absences: Mutex<HashMap<EndpointId, Absence>>,
}

/// A series of unanswered dials to one peer.
#[derive(Debug)]
struct Absence {
    since: Instant,
    last_dial_at: Instant,
    /// The addresses of the first dial.
    addresses: BTreeSet<SocketAddr>,
}

impl Backoff {
    /// Whether this node has last reported a quorum. A client never does.
    pub(crate) fn has_quorum(&self) -> bool {
        *self.has_quorum.borrow()
    }

    pub(crate) fn set_has_quorum(&self, has_quorum: bool) {
        self.has_quorum.send_if_modified(|before| std::mem::replace(before, has_quorum) != has_quorum);
    }

    /// Lets the next dials to `peer` begin at once.
    pub(crate) fn reset(&self, peer: EndpointId) {
        lock(&self.absences).remove(&peer);
    }

    /// Whether a dial to `peer` would have to wait now.
    pub(crate) fn is_paused(&self, peer: EndpointId) -> bool {
        let pauses = |absence: &Absence| !pause_after(absence.since.elapsed()).is_zero();
        self.has_quorum() && lock(&self.absences).get(&peer).is_some_and(pauses)
    }

    /// Waits until a peer without a connection may be dialed at `addr`.
    pub(super) async fn wait(&self, addr: &EndpointAddr) {
        let pause = self.note_dial(addr, Instant::now());
        if !pause.is_zero() {
            let mut has_quorum = self.has_quorum.subscribe();
            timeout(pause, has_quorum.wait_for(|has_quorum| !has_quorum)).await.ok();
        }
    }

    /// Records a dial, and returns how long it must wait if this node has a quorum.
    pub(super) fn note_dial(&self, addr: &EndpointAddr, now: Instant) -> Duration {
        let addresses: BTreeSet<SocketAddr> = addr.ip_addrs().copied().collect();
        let mut absences = lock(&self.absences);
        absences.retain(|peer, absence| {
            let has_moved = *peer == addr.id && !addresses.is_subset(&absence.addresses);
            !has_moved && now.duration_since(absence.last_dial_at) < RETENTION
        });
        let absence = absences.entry(addr.id).or_insert(Absence { since: now, last_dial_at: now, addresses });
        absence.last_dial_at = now;
        pause_after(now.duration_since(absence.since))
    }
}

/// Returns the time until the next window, for a peer that has not answered for `absent_for`.
fn pause_after(absent_for: Duration) -> Duration {
    if absent_for < PERIOD {
        return Duration::ZERO;
    }
    let periods =
        u32::try_from(absent_for.as_secs() / PERIOD.as_secs()).expect("no process runs for millennia");
    (PERIOD * (periods + 1) - WINDOW).saturating_sub(absent_for)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use iroh::SecretKey;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use tokio::time::advance;

    use super::*;

    fn at(port: u16) -> EndpointAddr {
        EndpointAddr::new(SecretKey::from_bytes(&[7; 32]).public())
            .with_ip_addr(([192, 0, 2, 1], port).into())
    }

    /// Returns the state of a node with a quorum, whose dials to `at(1)` have just begun to pause.
    async fn paused() -> Backoff {
        let backoff = Backoff::default();
        backoff.set_has_quorum(true);
        while backoff.wait(&at(1)).now_or_never().is_some() {
            advance(Duration::from_secs(1)).await;
        }
        assert!(backoff.is_paused(at(1).id));
        backoff
    }

    #[test]
    fn a_dead_peer_is_dialed_rarely_but_at_least_every_80_seconds() {
        for seed in 0..20 {
            let (mut rng, backoff, start) = (StdRng::seed_from_u64(seed), Backoff::default(), Instant::now());
            let (mut now, mut dialed_at) = (start, start);
            let (mut tried_count, mut dialed_count) = (0, 0);
            while now < start + Duration::from_secs(3_600) {
                let is_late = now >= start + Duration::from_secs(180);
                tried_count += u32::from(is_late);
                if backoff.note_dial(&at(1), now).is_zero() {
                    dialed_count += u32::from(is_late);
                    dialed_at = now;
                }
                assert!(now - dialed_at < PERIOD, "seed {seed}");
                now += Duration::from_millis(rng.random_range(1..2_000));
            }
            assert!(dialed_count * 10 < tried_count, "seed {seed}: {dialed_count} of {tried_count}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_loss_of_the_quorum_releases_waiting_dials() {
        let (backoff, addr) = (paused().await, at(1));
        let mut waiting = Box::pin(backoff.wait(&addr));
        assert!((&mut waiting).now_or_never().is_none());
        backoff.set_has_quorum(false);
        assert!(waiting.now_or_never().is_some());
        assert!(backoff.wait(&addr).now_or_never().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_address_an_answer_or_a_long_time_without_dials_ends_the_pause() {
        assert!(paused().await.wait(&at(2)).now_or_never().is_some());
        let answered = paused().await;
        answered.reset(at(1).id);
        assert!(answered.wait(&at(1)).now_or_never().is_some());
        let unused = paused().await;
        advance(RETENTION).await;
        assert!(unused.wait(&at(1)).now_or_never().is_some());
    }
}
