//! Which of the cryptographic libraries in the process TLS uses.

/// Has TLS use ring wherever nothing else is said. ractor_cluster brings a second library, and rustls panics rather
/// than choose between the two.
pub fn choose_provider() {
    // It counts once a process; whoever was first has chosen.
    #[allow(deprecated, reason = "ring lacks post-quantum algorithms, but iroh uses it too")]
    rustls::crypto::ring::default_provider().install_default().ok();
}
