//! The cluster secret, and what `auto_tls` derives from it: the node's token, and the CA of the client ports.
//!
//! Both come from HKDF-SHA-256 (RFC 5869), with one line of the secret as the input and `aspen auto_tls 1` as
//! the salt:
//!
//! | info | use of the 32 bytes |
//! |---|---|
//! | `node token` | the token, in lowercase hexadecimal |
//! | `ca key`, and a byte that counts from 0 | the first result that is a valid big-endian P-256 key is the CA's key |
//!
//! # Invariants
//! The derivation must stay stable, because programs keep the CA's certificate for years. It depends on
//! nothing but the secret, so it needs no quorum and survives any restore.

mod ca;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use data_encoding::{BASE64, HEXLOWER};
use p256::ecdsa::SigningKey;
use ring::{hkdf, hmac};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use self::ca::Ca;

/// The minimum length of a line: enough for 128 random bits in hexadecimal. The secret must resist offline
/// guessing, which is open to anyone who sees a member's certificate, or who answers at a host of
/// `initial_cluster`.
const LINE_MIN_BYTES: usize = 32;

/// A change of the secret needs the old line and the new one.
const LINES_MAX_COUNT: usize = 2;

const SALT: &[u8] = b"aspen auto_tls 1";
const TOKEN_LABEL: &[u8] = b"node token";
const CA_KEY_LABEL: &[u8] = b"ca key";

/// The lines of the cluster secret: one, or two while it is being changed. A node presents what follows from
/// the first line, and accepts what follows from either.
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[debug("ClusterSecrets")]
pub struct ClusterSecrets(Arc<[String]>);

/// A text that is no cluster secret. The message continues a sentence that names the file.
#[derive(Debug, thiserror::Error)]
#[error(
    "must be one line of {LINE_MIN_BYTES} or more random ASCII characters without spaces, or two such lines while it is being changed"
)]
pub struct InvalidClusterSecret;

impl ClusterSecrets {
    /// Parses the text of a secret file, from which comments and empty lines have been removed.
    ///
    /// # Errors
    /// If there are too many lines, or a line is short or has characters that editors may save as different
    /// bytes.
    pub fn parse(text: &str) -> Result<Self, InvalidClusterSecret> {
        let is_valid =
            |line: &str| line.len() >= LINE_MIN_BYTES && line.bytes().all(|byte| byte.is_ascii_graphic());
        if !(1..=LINES_MAX_COUNT).contains(&text.lines().count()) || !text.lines().all(is_valid) {
            return Err(InvalidClusterSecret);
        }
        Ok(Self(text.lines().map(str::to_owned).collect()))
    }

    /// Whether a line looks like two secrets, as `cat` joins them if the first file lacks its line end. That
    /// shows only if the first is padded Base64, like the manual's. Such a line is still valid, because a
    /// cluster may run with it.
    pub fn looks_joined(&self) -> bool {
        self.lines().any(|line| {
            let Some(padding) = line.find('=') else { return false };
            let second = line[padding..].trim_start_matches('=');
            let first = &line[..line.len() - second.len()];
            first.len().min(second.len()) >= LINE_MIN_BYTES && BASE64.decode(first.as_bytes()).is_ok()
        })
    }

    /// Exposes the first line.
    pub fn first_line(&self) -> &str {
        &self.0[0]
    }

    /// Exposes all lines.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Returns a 16-bit fingerprint of the first line, by which members check that they have the same secret.
    /// Sixteen bits are too few for an attacker to confirm a guessed secret.
    pub fn check(&self) -> u16 {
        self.checks()[0]
    }

    /// Returns the fingerprint of each line, as [`Self::check`] does for the first.
    pub fn checks(&self) -> Vec<u16> {
        let keys = self.lines().map(|line| hmac::Key::new(hmac::HMAC_SHA256, line.as_bytes()));
        let tags = keys.map(|key| hmac::sign(&key, b"check"));
        tags.map(|tag| u16::from_be_bytes(*tag.as_ref().first_chunk().expect("SHA-256 has 32 bytes")))
            .collect()
    }

    /// Derives the node's token from the first line.
    pub fn token(&self) -> String {
        token_of(self.first_line())
    }

    /// Derives a token from each line.
    pub fn tokens(&self) -> Vec<String> {
        self.lines().map(token_of).collect()
    }

    /// Derives a CA's certificate from each line.
    pub fn ca_certificates(&self) -> Vec<CertificateDer<'static>> {
        self.lines().map(|line| ca_of(line).certificate().into()).collect()
    }

    /// Returns [`Self::ca_certificates`] as the text of a PEM file.
    pub fn ca_pem(&self) -> String {
        self.lines().map(|line| ca_of(line).certificate().pem()).collect()
    }

    /// Generates a key, and has the first line's CA issue a server certificate for it. `names` are IP
    /// addresses and host names in ASCII, and `validity_s` is in seconds since 1970.
    pub fn issue(
        &self,
        names: &BTreeSet<String>,
        validity_s: RangeInclusive<u64>,
    ) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
        ca_of(self.first_line()).issue(names, validity_s)
    }
}

fn token_of(line: &str) -> String {
    HEXLOWER.encode(&derive(line, &[TOKEN_LABEL]))
}

fn ca_of(line: &str) -> Ca {
    let candidate = |counter: u8| SigningKey::from_slice(&derive(line, &[CA_KEY_LABEL, &[counter]])).ok();
    Ca::new((0..=u8::MAX).find_map(candidate).expect("only one candidate in four billion is no valid key"))
}

fn derive(line: &str, info: &[&[u8]]) -> [u8; 32] {
    let mut bytes = [0; 32];
    hkdf::Salt::new(hkdf::HKDF_SHA256, SALT)
        .extract(line.as_bytes())
        .expand(info, hkdf::HKDF_SHA256)
        .and_then(|output| output.fill(&mut bytes))
        .expect("SHA-256 has 32 bytes");
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "0123456789abcdef0123456789abcdef";
    const SECOND: &str = "q5Zl0p+Xc1m8T/3vJkYw7uHs9dRb2eNa4gFi6oLxCzE=";

    /// Python's `cryptography` computed these values, including the certificates' signatures. Never change
    /// them.
    #[test]
    fn the_derivation_matches_its_test_vectors() {
        let secrets = ClusterSecrets::parse(&format!("{FIRST}\n{SECOND}")).unwrap();
        let tokens = [
            "23afa7bca771d0eb9e41d2bd92f10ca3200e16321085e0ff489c905b5193474b",
            "bcdddb04c5e440dd1a7eb851949703b8bf4c153ef40ca97586c4a4f7465f634f",
        ];
        assert_eq!(secrets.tokens(), tokens);
        assert_eq!(secrets.token(), tokens[0]);
        assert_eq!(secrets.check(), 0xfc56);
        assert_eq!(secrets.ca_pem(), CA_PEM);
    }

    const CA_PEM: &str = "\
-----BEGIN CERTIFICATE-----
MIIBfjCCASSgAwIBAgIBATAKBggqhkjOPQQDAjAkMSIwIAYDVQQDDBlBc3BlbiBD
QSBhNWMzNDk5OTJlZGJkMjk3MCAXDTAwMDEwMTAwMDAwMFoYDzk5OTkxMjMxMjM1
OTU5WjAkMSIwIAYDVQQDDBlBc3BlbiBDQSBhNWMzNDk5OTJlZGJkMjk3MFkwEwYH
KoZIzj0CAQYIKoZIzj0DAQcDQgAEmba+pZIWuCDQpge4P1WvVnQ+OIzzFTZln/uG
w42chk1YpYcQhmb8me6zWZZRwuzMohE7LkcBLqmFEgmXen4na6NFMEMwDgYDVR0P
AQH/BAQDAgIEMB0GA1UdDgQWBBSlw0mZLtvSlzGGgVaCUPmRsrOcKDASBgNVHRMB
Af8ECDAGAQH/AgEAMAoGCCqGSM49BAMCA0gAMEUCIQCfV0eA3T17T+savC6Q5TFV
Qn5WFHJds+2QR3EdJEiw8AIgRCTnPSDLmdSpzpbeSf+b1UZjkh1gLK4r0qNKCa3f
gFw=
-----END CERTIFICATE-----
-----BEGIN CERTIFICATE-----
MIIBfjCCASSgAwIBAgIBATAKBggqhkjOPQQDAjAkMSIwIAYDVQQDDBlBc3BlbiBD
QSA1ZjU4MzQxY2NjMTFlN2QyMCAXDTAwMDEwMTAwMDAwMFoYDzk5OTkxMjMxMjM1
OTU5WjAkMSIwIAYDVQQDDBlBc3BlbiBDQSA1ZjU4MzQxY2NjMTFlN2QyMFkwEwYH
KoZIzj0CAQYIKoZIzj0DAQcDQgAE7OorlQnaDuDo0UvSqOxm6hSGcP/V2vMsMHJm
h3GonKkqYu8Ua7AcNkvPLcllyaSg8/A4xQKd7izGKra2d0YBcKNFMEMwDgYDVR0P
AQH/BAQDAgIEMB0GA1UdDgQWBBRfWDQczBHn0tm9IIjkhjAwGTNXqDASBgNVHRMB
Af8ECDAGAQH/AgEAMAoGCCqGSM49BAMCA0gAMEUCIQCmEGl+TKWgh6j/0/nzOWRL
EYPxuQ5oQ0ZNeYfsBGovIwIgb3CYsaAFkQuIQ7T8QZHSOc2ZzGeIpA1qpB2o/5a7
jWA=
-----END CERTIFICATE-----
";

    #[test]
    fn two_secrets_on_one_line_are_recognised() {
        let looks_joined = |text: &str| ClusterSecrets::parse(text).unwrap().looks_joined();
        assert!(looks_joined(&SECOND.repeat(2)) && looks_joined(&format!("{FIRST}\n{SECOND}{FIRST}")));
        for text in [format!("{SECOND}\n{SECOND}"), FIRST.repeat(2), format!("{FIRST}!={FIRST}")] {
            assert!(!looks_joined(&text), "{text}");
        }
    }

    #[test]
    fn a_secret_has_one_or_two_long_lines_and_is_never_printed() {
        for lines in [&[][..], &[&FIRST[1..]], &[FIRST, "short"], &[FIRST, SECOND, FIRST]] {
            assert!(ClusterSecrets::parse(&lines.join("\n")).is_err(), "{lines:?}");
        }
        assert_eq!(format!("{:?}", ClusterSecrets::parse(FIRST).unwrap()), "ClusterSecrets");
    }
}
