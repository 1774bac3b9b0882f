//! Selects the cryptographic library that TLS uses in this process, and the ciphers and the key exchange
//! between peers.

use std::sync::Arc;

use aspen_client::tls::cipher_order::for_this_cpu;
use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;

/// Makes the library `ring` the process's default crypto provider for rustls. Without a default, rustls would
/// panic, because `ractor_cluster` links a second provider and rustls does not choose between two.
///
/// A node on Raft must not need this, because the default belongs to a program that embeds the node.
pub fn choose_provider() {
    // The default can be set only once in a process, so a later call has no effect.
    Arc::unwrap_or_clone(with_p384()).install_default().ok();
}

/// Returns iroh's crypto provider, with the cipher first that this CPU runs fastest. The end that dials
/// decides, because the other end takes the first cipher that it is offered.
///
/// ML-KEM is left out. Its key share makes a dial take two packets, and `wire/callee_hint.rs` reads only the
/// first.
pub(crate) fn with_p384() -> Arc<CryptoProvider> {
    let mut provider = for_this_cpu(Arc::unwrap_or_clone(iroh_relay::tls::default_provider()));
    provider.kx_groups.retain(|group| group.name() != NamedGroup::X25519MLKEM768);
    Arc::new(provider)
}

/// Returns [`with_p384`] without the P-384 key exchange. Peers then agree on X25519, which takes a
/// fraction of the CPU time.
///
/// Listing X25519 first would not be enough: a server of rustls 0.23.49 chooses P-384 whenever both ends
/// support it.
pub(crate) fn without_p384() -> Arc<CryptoProvider> {
    let mut provider = Arc::unwrap_or_clone(with_p384());
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}
