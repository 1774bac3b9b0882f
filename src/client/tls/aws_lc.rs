//! Uses aws-lc for the key types and signatures that etcd accepts but the `ring` crate lacks: P-521, ECDSA
//! with SHA-512, and RSA keys over 4,096 bits.
//!
//! # Invariants
//!
//! `ring` is still used for every algorithm that it supports, because release builds compile aws-lc without
//! optimization.

use std::sync::{Arc, LazyLock};

use rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms, aws_lc_rs, ring};
use rustls::pki_types::{PrivateKeyDer, SignatureVerificationAlgorithm};
use rustls::sign::SigningKey;

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let wide = aws_lc_rs::default_provider().signature_verification_algorithms;
    let mapping = wide.mapping.iter().map(|(scheme, algorithms)| (*scheme, prefer_ring(algorithms)));
    WebPkiSupportedAlgorithms { all: prefer_ring(wide.all), mapping: mapping.collect::<Vec<_>>().leak() }
});

pub(super) fn extend(provider: CryptoProvider) -> CryptoProvider {
    CryptoProvider { signature_verification_algorithms: *ALGORITHMS, key_provider: &Keys, ..provider }
}

fn prefer_ring(algorithms: &[Algorithm]) -> &'static [Algorithm] {
    #[allow(deprecated, reason = "ring lacks post-quantum algorithms, but iroh uses it too")]
    let fast = ring::default_provider().signature_verification_algorithms.all;
    let id = |algorithm: &Algorithm| (algorithm.public_key_alg_id(), algorithm.signature_alg_id());
    let best = algorithms.iter().map(|slow| *fast.iter().find(|fast| id(fast) == id(slow)).unwrap_or(slow));
    best.collect::<Vec<_>>().leak()
}

#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, key: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, rustls::Error> {
        ring::sign::any_supported_type(&key).or_else(|_| aws_lc_rs::sign::any_supported_type(&key))
    }
}
