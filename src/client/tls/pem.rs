//! Reads the sections of a PEM file.
//!
//! # Invariants
//!
//! A file is read completely or refused. The PEM parser silently skips a section that it does not recognize,
//! such as an indented one, so it is given one section at a time.

use std::path::Path;

use rustls::pki_types::pem::{Error, PemObject, SectionKind};

use super::TlsFileError;
use crate::parse_error::ParseError;
use crate::text;

/// Maximum size of a PEM file. It is about fifty times the size of the bundle of all public CA certificates.
const PEM_FILE_MAX_BYTES: u64 = 16 * 1024 * 1024;

/// OpenSSL writes these sections beside a key. The parser does not know them, and TLS does not need them.
const PARAMETERS: [&str; 2] = ["-----BEGIN EC PARAMETERS-----", "-----BEGIN DH PARAMETERS-----"];

/// Returns the file's sections that hold a `T`.
pub(super) fn read<T: PemObject>(path: &Path) -> Result<Vec<T>, TlsFileError> {
    let text = text::read(path, PEM_FILE_MAX_BYTES).map_err(|error| TlsFileError::new(path, error))?;
    parse(&text).map_err(|error| TlsFileError::new(path, error))
}

fn parse<T: PemObject>(text: &str) -> Result<Vec<T>, ParseError> {
    let line_start = |at: usize| text[..at].rfind(['\r', '\n']).map_or(0, |end| end + 1);
    let line_end = |at: usize| text[at..].find(['\r', '\n']).map_or(text.len(), |end| at + end);
    let is_marker = |at: usize| {
        let (before, word) = text.split_at(at);
        // A marker with too few dashes, or with those of a word processor, must reach the parser, and fail
        // there.
        let follows_dashes = before.ends_with("--") || before.ends_with(['–', '—']);
        follows_dashes
            && (word.starts_with("BEGIN") || word.starts_with("END"))
            && !text[line_start(at)..].starts_with('#')
    };
    let mut markers = text.match_indices(['B', 'E']).map(|(at, _)| at).filter(|&at| is_marker(at));
    let mut all = Vec::new();
    while let Some(begin) = markers.next() {
        let section = &text[line_start(begin)..markers.next().map_or(text.len(), line_end)];
        match <(SectionKind, Vec<u8>)>::from_pem_slice(section.as_bytes()) {
            Ok((kind, der)) => all.extend(T::from_pem(kind, der)),
            Err(Error::NoItemsFound) if PARAMETERS.iter().any(|start| section.starts_with(start)) => {}
            // The parser's own message is left out, because it may quote a line of a private key.
            Err(_) => {
                let reason = "it has a PEM section that is truncated, encrypted, unknown or corrupt, or that follows spaces, a byte order mark or another section on its line. Correct the section";
                return Err(ParseError::at(text, begin, reason));
            }
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::{CertificateDer, PrivateKeyDer};

    use super::*;

    const ONE: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
    const KEY: &str = "-----BEGIN PRIVATE KEY-----\nBAUG\n-----END PRIVATE KEY-----\n";

    #[test]
    fn every_certificate_is_read_from_a_file_as_editors_and_openssl_save_it() {
        let two = ONE.repeat(2);
        let file = tempfile::NamedTempFile::new().unwrap();
        for saved in [
            format!("\u{feff}{}", two.replace('\n', "\r\n")).into_bytes(),
            format!("\u{feff}{two}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
            format!("subject=Zürich\n{ONE}\n----------\n{KEY}{}", ONE.trim_end()).into_bytes(),
            format!("{}{two}", ONE.replace("CERTIFICATE", "EC PARAMETERS")).into_bytes(),
            format!("{two}# {}", ONE.replace('\n', "\n# ")).into_bytes(),
        ] {
            std::fs::write(&file, &saved).unwrap();
            let expected = vec![CertificateDer::from(vec![1, 2, 3]); 2];
            assert_eq!(read(file.path()), Ok(expected), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn a_file_with_an_unreadable_section_is_refused_with_its_position() {
        for (section, position) in [
            (format!("  {}", ONE.replace('\n', "\n  ")), (4, 8)),
            (format!("\u{feff}{ONE}"), (4, 7)),
            (ONE.replace("-----END CERTIFICATE-----\n", ""), (4, 6)),
            (ONE.replace("-----BEGIN CERTIFICATE-----\n", ""), (5, 6)),
            (ONE.replace("AQID", "AQ?D"), (4, 6)),
            (ONE.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), (4, 6)),
            (KEY.replace("PRIVATE", "ENCRYPTED PRIVATE"), (4, 6)),
            (format!("{}{ONE}", ONE.trim_end()), (6, 31)),
            (ONE.replace("-----", "—–"), (4, 3)),
            (ONE.replace("-----", "----"), (4, 5)),
        ] {
            for after in ["", ONE] {
                let text = format!("{KEY}{section}{after}");
                let error = parse::<CertificateDer<'_>>(&text).unwrap_err();
                assert_eq!((error.line, error.column), position, "{text}");
                assert_eq!(parse::<PrivateKeyDer<'_>>(&text).unwrap_err(), error);
            }
        }
    }
}
