//! Loopback ports that no other test gets, whether it runs in this process or in another.
//!
//! A process reserves a block of ports by listening on the first of them until it exits, and hands out each
//! of the others once. A port therefore stays free before its node starts and while that node is down.

use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::Mutex;

/// Ports below the range from which the kernel assigns ephemeral ones.
const PORTS: Range<u16> = 10_000..32_000;
/// Enough for most tests, and few blocks for a process that runs all of them.
const BLOCK_PORTS_COUNT: u16 = 50;

struct Reserved {
    listeners: Vec<TcpListener>,
    unused: Range<u16>,
}

impl Reserved {
    fn next(&mut self) -> SocketAddr {
        if self.unused.is_empty() {
            self.reserve_block();
        }
        loopback(self.unused.next().expect("a new block has ports"))
    }

    fn reserve_block(&mut self) {
        let blocks = PORTS.step_by(BLOCK_PORTS_COUNT.into());
        let count = blocks.len();
        // Processes start at different blocks, so that the ports of a finished test are not reused at once.
        let start = std::process::id() as usize % count;
        let (first, listener) = blocks
            .cycle()
            .skip(start)
            .take(count)
            .find_map(|first| Some((first, TcpListener::bind(loopback(first)).ok()?)))
            .expect("a block of loopback ports is free");
        self.listeners.push(listener);
        self.unused = first + 1..first + BLOCK_PORTS_COUNT;
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn free_port(is_free: impl Fn(SocketAddr) -> bool) -> SocketAddr {
    static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { listeners: Vec::new(), unused: 0..0 });
    let mut reserved = RESERVED.lock().expect("no other test has run out of ports");
    loop {
        let address = reserved.next();
        if is_free(address) {
            return address;
        }
    }
}

/// A UDP port for a node whose address is told before it starts.
pub fn free_udp_port() -> SocketAddr {
    free_port(|address| UdpSocket::bind(address).is_ok())
}

/// A TCP port for an HTTP API that is asked before its node has written a ticket.
pub fn free_tcp_port() -> SocketAddr {
    free_port(|address| TcpListener::bind(address).is_ok())
}

#[test]
fn two_reservations_share_no_port() {
    // Both start at the same block, as two processes may.
    let mut both = [(); 2].map(|()| Reserved { listeners: Vec::new(), unused: 0..0 });
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..2 * BLOCK_PORTS_COUNT {
        for reserved in &mut both {
            let address = reserved.next();
            assert!(seen.insert(address), "{address} was handed out twice");
        }
    }
}
