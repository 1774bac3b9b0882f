//! Puts the cipher first that this CPU runs fastest.
//!
//! AES in software takes several times the instructions of ChaCha20. So a CPU without AES instructions, such
//! as that of a Raspberry Pi 4, prefers ChaCha20, as Go does. No suite is removed, because QUIC begins each
//! connection with AES, and the other end may offer nothing else.

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, SupportedCipherSuite};

/// Whether this CPU lacks the instructions that make AES-GCM fast.
pub fn prefers_chacha20() -> bool {
    #[cfg(any(target_arch = "x86", target_arch = "x86_64"))]
    let has_aes = is_x86_feature_detected!("aes") && is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    let has_aes = std::arch::is_aarch64_feature_detected!("aes");
    // ring uses AES instructions on no other architecture.
    #[cfg(not(any(target_arch = "x86", target_arch = "x86_64", target_arch = "aarch64")))]
    let has_aes = false;
    !has_aes
}

/// Returns `provider` with its cipher suites in the order that suits this CPU.
pub fn for_this_cpu(provider: CryptoProvider) -> CryptoProvider {
    if prefers_chacha20() { chacha20_first(provider) } else { provider }
}

fn chacha20_first(mut provider: CryptoProvider) -> CryptoProvider {
    provider.cipher_suites.sort_by_key(|suite| !is_chacha20(suite));
    provider
}

fn is_chacha20(suite: &SupportedCipherSuite) -> bool {
    matches!(
        suite.suite(),
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256
            | CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256
            | CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chacha20_moves_to_the_front_and_no_suite_is_removed() {
        let usual = CryptoProvider::clone(&crate::tls::provider());
        let reordered = chacha20_first(usual.clone());

        let names = |provider: &CryptoProvider| -> Vec<String> {
            provider.cipher_suites.iter().map(|suite| format!("{:?}", suite.suite())).collect()
        };
        let (chacha20, aes): (Vec<_>, Vec<_>) =
            names(&usual).into_iter().partition(|name| name.contains("CHACHA20"));
        assert_eq!(chacha20[0], "TLS13_CHACHA20_POLY1305_SHA256");
        assert!(!aes.is_empty());
        assert_eq!(names(&reordered), [chacha20, aes].concat());
    }
}
