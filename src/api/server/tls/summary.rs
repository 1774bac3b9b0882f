//! Extracts the user name, the subject and the validity period from a certificate. Nothing here decides
//! whether the certificate is trusted.

use x509_parser::asn1_rs::{BmpString, Tag};
use x509_parser::certificate::Validity;
use x509_parser::error::X509Error;
use x509_parser::x509::X509Name;
use x509_parser::{nom, parse_x509_certificate};

/// Maximum number of characters of a certificate's name in a message or a metric label. The limit is needed
/// because a client can send CA certificates with any names.
const QUOTED_MAX_CHARS: usize = 200;

pub(super) struct Summary {
    /// The user name, which is the subject's common name (CN). If the certificate has no readable common
    /// name, this is empty and matches no user.
    pub user: String,
    /// The certificate's subject, shortened and without control characters. It is used only in messages.
    pub subject: String,
    pub validity: Validity,
}

impl Summary {
    pub fn of(certificate: &[u8]) -> Result<Self, nom::Err<X509Error>> {
        let (_, parsed) = parse_x509_certificate(certificate)?;
        Ok(Self {
            user: user(parsed.subject()).unwrap_or_default(),
            subject: quotable(&parsed.subject().to_string()),
            validity: parsed.validity().clone(),
        })
    }
}

/// Shortens a name and removes its control characters, so that it cannot forge or flood a line of the log.
pub(super) fn quotable(name: &str) -> String {
    name.chars().filter(|c| !c.is_control()).take(QUOTED_MAX_CHARS).collect()
}

/// Returns the last common name in `subject`, which is the user name, as in etcd. A subject can have several:
/// Active Directory's have two, as in `CN=Users, CN=ann`.
fn user(subject: &X509Name<'_>) -> Option<String> {
    let name = subject.iter_common_name().last()?;
    match name.attr_value().tag() {
        Tag::BmpString => BmpString::try_from(name.attr_value()).ok().map(|text| text.string()),
        // etcd decodes this string type as Latin-1.
        Tag::TeletexString => Some(name.as_slice().iter().copied().map(char::from).collect()),
        _ => name.as_str().ok().map(str::to_owned),
    }
}
