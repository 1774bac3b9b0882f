//! Notices that a UDP socket of the endpoint has vanished.
//!
//! When the machine's addresses change, iroh closes its sockets and binds them again. It tries that
//! only once for each change (n0-computer/iroh#4289), and goes on without a socket if the attempt fails. No
//! call makes it try again, so only a restart of the node opens the port.

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use iroh::Endpoint;
use tokio::task::spawn_blocking;

use crate::network::system::is_closed;

/// Pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A socket counts as vanished after this many checks in a row. That leaves iroh the time to notice an
/// address that has returned.
const CHECKS_COUNT: u32 = 5;

/// Waits until a socket of `iroh` stays closed although the machine has its address, and returns that
/// address.
pub(crate) async fn vanished(iroh: Endpoint) -> SocketAddr {
    let bound = iroh.bound_sockets();
    let count_changes = || iroh.metrics().socket.actor_link_change.get();
    let (mut checked_changes, mut missing_count) = (0, 0);
    loop {
        // iroh counts a change before it replaces the sockets, so pause between reading the count and the
        // check.
        let changes = count_changes();
        aspen_raft::ticks::pause(CHECK_INTERVAL).await;
        // A check visits every descriptor of the process, so none is made while nothing has changed.
        if changes == checked_changes {
            continue;
        }
        let bound = bound.clone();
        let Ok(closed) = spawn_blocking(move || bound.into_iter().find(|addr| is_closed(*addr))).await else {
            continue;
        };
        match closed {
            None => (checked_changes, missing_count) = (changes, 0),
            Some(addr) if !has_address(addr) => missing_count = 0,
            Some(addr) if missing_count + 1 >= CHECKS_COUNT => return addr,
            Some(_) => missing_count += 1,
        }
    }
}

/// Whether a socket can be bound to the IP address of `addr`. The test takes another port, so that it cannot
/// make iroh's own attempt fail.
fn has_address(mut addr: SocketAddr) -> bool {
    addr.set_port(0);
    UdpSocket::bind(addr).is_ok()
}
