//! The CA of `auto_tls`: its own certificate, and the certificates that it issues for members.
//!
//! # Invariants
//! - The CA's certificate depends only on its key, byte for byte, because signatures are deterministic (RFC
//!   6979).
//! - A member's certificate is valid only for a server, so it never passes as a client certificate.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use data_encoding::HEXLOWER;
use p256::ecdsa::signature::Signer;
use p256::ecdsa::{DerSignature, SigningKey};
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, SignatureAlgorithm, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest, Sha256};

/// From the year 2000 to the last second of 9999, which RFC 5280 reserves for certificates that do not
/// expire.
const CA_VALIDITY_S: RangeInclusive<u64> = 946_684_800..=253_402_300_799;

pub(super) struct Ca {
    key: SigningKey,
    /// The public key, as an uncompressed point.
    public_key: Vec<u8>,
}

impl Ca {
    pub(super) fn new(key: SigningKey) -> Self {
        let public_key = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Self { key, public_key }
    }

    pub(super) fn certificate(&self) -> Certificate {
        self.params().self_signed(self).expect("the CA's fields are valid")
    }

    pub(super) fn issue(
        &self,
        names: &BTreeSet<String>,
        validity_s: RangeInclusive<u64>,
    ) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
        let mut params = CertificateParams::new(Vec::from_iter(names.clone())).expect("host names are ASCII");
        set_validity(&mut params, validity_s);
        params.distinguished_name.push(DnType::CommonName, "Aspen member");
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        // The curve is named, because rcgen's default differs between its versions.
        let key =
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("the system provides randomness");
        let certificate = params.signed_by(&key, &Issuer::new(self.params(), self));
        (certificate.expect("a member's fields are valid").into(), key.into())
    }

    /// The fields of the CA's certificate, which must stay stable. Clients look up a CA by its subject, so
    /// the subject has the key's fingerprint. One file can then hold the CAs of two secrets.
    fn params(&self) -> CertificateParams {
        let fingerprint = Sha256::digest(&self.public_key).to_vec();
        let name = format!("Aspen CA {}", HEXLOWER.encode(&fingerprint[..8]));
        let mut params = CertificateParams::default();
        set_validity(&mut params, CA_VALIDITY_S);
        params.distinguished_name.push(DnType::CommonName, name);
        params.serial_number = Some(1_u64.into());
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.key_identifier_method = KeyIdMethod::PreSpecified(fingerprint[..20].to_vec());
        params
    }
}

fn set_validity(params: &mut CertificateParams, validity_s: RangeInclusive<u64>) {
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + Duration::from_secs(*validity_s.start());
    params.not_after = epoch + Duration::from_secs(*validity_s.end());
}

impl PublicKeyData for Ca {
    fn der_bytes(&self) -> &[u8] {
        &self.public_key
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for Ca {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: DerSignature = self.key.sign(message);
        Ok(signature.as_bytes().to_vec())
    }
}
