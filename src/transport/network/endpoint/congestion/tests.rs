use std::net::{Ipv4Addr, SocketAddr};
use std::sync::OnceLock;

use iroh::endpoint::{PortmapperConfig, QuicTransportConfig, presets};
use iroh::{Endpoint, EndpointAddr, RelayMode};

use super::*;

/// Whether any loss is heeded when one of so many packets is lost.
fn heeds_loss(round_trip_ms: u64, one_of: u64) -> bool {
    let (now, mut heeds) = (Instant::now(), false);
    let mut path = PathController::new(now, 1_200);
    for packet in 1..=10_000 {
        if packet % one_of == 0 {
            path.on_packet_lost(1_200, packet, now);
            heeds |= path.heeds_loss();
        } else {
            path.note_delivery(now, Duration::from_millis(round_trip_ms));
        }
    }
    heeds
}

#[test]
fn rare_loss_slows_a_path_down_only_on_one_network() {
    assert!(!heeds_loss(80, 200));
    assert!(heeds_loss(80, 20));
    assert!(heeds_loss(1, 200));
}

const ROUND_TRIP: Duration = Duration::from_millis(80);

/// Keeps the first estimate that a connection passes to its controller, because noq has no public constructor
/// for one.
#[derive(Clone, Debug, Default)]
struct FirstEstimate(Arc<OnceLock<RttEstimator>>);

impl ControllerFactory for FirstEstimate {
    fn build(self: Arc<Self>, _: Instant, _: u16) -> Box<dyn Controller> {
        self.clone_box()
    }
}

impl Controller for FirstEstimate {
    fn on_ack(&mut self, _: Instant, _: Instant, _: u64, _: u64, _: bool, rtt: &RttEstimator) {
        self.0.get_or_init(|| *rtt);
    }

    fn on_congestion_event(&mut self, _: Instant, _: Instant, _: bool, _: bool, _: u64, _: u64) {}

    fn on_mtu_update(&mut self, _: u16) {}

    fn window(&self) -> u64 {
        1 << 20
    }

    fn initial_window(&self) -> u64 {
        self.window()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(self.clone())
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// The estimate of a path that has not been measured yet, and is assumed to take `ROUND_TRIP`.
async fn distant_estimate() -> RttEstimator {
    let first = Arc::new(FirstEstimate::default());
    let bind = async || {
        let quic = QuicTransportConfig::builder().initial_rtt(ROUND_TRIP);
        let builder = Endpoint::builder(presets::Minimal)
            .transport_config(quic.congestion_controller_factory(first.clone()).build())
            .alpns(vec![b"test".to_vec()])
            .relay_mode(RelayMode::Disabled)
            .portmapper_config(PortmapperConfig::Disabled)
            .clear_ip_transports();
        builder.bind_addr(SocketAddr::from((Ipv4Addr::LOCALHOST, 0))).unwrap().bind().await.unwrap()
    };
    let (client, server) = (bind().await, bind().await);
    let addr = EndpointAddr::new(server.id()).with_ip_addr(server.bound_sockets()[0]);
    tokio::spawn(async move { server.accept().await.unwrap().await.unwrap().closed().await });
    client.connect(addr, b"test").await.unwrap();
    *first.0.get().expect("the handshake was acknowledged")
}

/// The pacing rate after three seconds in which a path has carried only heartbeats.
fn rate_after_idling(mut path: Box<dyn Controller>, began: Instant, rtt: &RttEstimator) -> u64 {
    for packet in 0..30 {
        let sent = began + Duration::from_millis(100 * packet);
        path.on_packet_sent(sent, 100, packet);
        path.on_ack(sent + ROUND_TRIP, sent, 100, packet, true, rtt);
        path.on_end_acks(sent + ROUND_TRIP, 0, true, Some(packet));
    }
    path.metrics().pacing_rate.expect("BBR paces")
}

#[tokio::test]
async fn an_idle_path_keeps_its_rate_which_plain_bbr_loses() {
    let (rtt, now) = (Box::pin(distant_estimate()).await, Instant::now());
    let path = Arc::new(ByDistance).build(now, 1_200);
    let before = path.metrics().pacing_rate.unwrap();
    assert!(before > PACING_MIN_BYTES_PER_S, "the least rate would hide a drop");
    let after = rate_after_idling(path, now, &rtt);
    assert!(after >= before, "the rate fell from {before} to {after} bytes a second");

    let plain = rate_after_idling(Arc::new(Bbr3Config::default()).build(now, 1_200), now, &rtt);
    assert!(plain < PACING_MIN_BYTES_PER_S, "BBR keeps its rate by itself, so call `on_end_acks` only once");
}
