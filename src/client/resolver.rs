//! Resolves a name that stands for several members, such as the one name of a cluster.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use tower::Service;

/// The system's resolver, except that each new connection begins at the name's next address. Otherwise every
/// attempt would reach the same member, even if that member accepts connections but cannot serve.
#[derive(Clone, Debug)]
pub struct RotatingResolver {
    turn: Arc<AtomicUsize>,
}

impl RotatingResolver {
    pub(crate) fn new() -> Self {
        // A random start spreads the clients over the members.
        Self { turn: Arc::new(AtomicUsize::new(uuid::Uuid::new_v4().as_bytes()[0].into())) }
    }
}

impl Service<Name> for RotatingResolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move { Ok(rotated(GaiResolver::new().call(name).await?.collect(), turn).into_iter()) })
    }
}

/// Rotates the addresses of the IP version that the system prefers, and leaves the others behind them. It
/// sorts them first, because a DNS server may rotate them too.
fn rotated(mut addresses: Vec<SocketAddr>, turn: usize) -> Vec<SocketAddr> {
    let Some(prefers_ipv6) = addresses.first().map(SocketAddr::is_ipv6) else { return addresses };
    addresses.sort_by_key(|address| (address.is_ipv6() != prefers_ipv6, address.ip()));
    let preferred_count = addresses.partition_point(|address| address.is_ipv6() == prefers_ipv6);
    addresses[..preferred_count].rotate_left(turn % preferred_count);
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_member_comes_first_in_turn_whatever_the_order_of_the_answer() {
        let [a, b, c, other]: [SocketAddr; 4] =
            ["192.0.2.1:0", "192.0.2.2:0", "192.0.2.3:0", "[2001:db8::1]:0"]
                .map(|text| text.parse().unwrap());
        assert_eq!(rotated(vec![c, other, a, b], 3), [a, b, c, other]);
        assert_eq!(rotated(vec![b, c, a, other], 4), [b, c, a, other]);
        assert_eq!(rotated(vec![a, b, c, other], 5), [c, a, b, other]);
        assert_eq!(rotated(vec![other, a], 1), [other, a]);
    }
}
