//! Selects the cryptographic library that TLS uses in this process.

/// Makes ring the default provider of rustls. `ractor_cluster` links a second library, and rustls panics rather
/// than choose between the two.
pub fn choose_provider() {
    // The default can be set only once in a process, so a later call has no effect.
    #[allow(deprecated, reason = "ring lacks post-quantum algorithms, but iroh uses it too")]
    rustls::crypto::ring::default_provider().install_default().ok();
}
