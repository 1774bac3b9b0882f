//! The files that `aspen client add --out` writes for a program: its token, and the CA of the members.
//!
//! # Invariants
//!
//! The cluster shows a token only once. So the directory is checked before the client is added, and an
//! existing token file is never replaced. No CA leaves an existing `ca.pem` without a note.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use aspen_client::tls::read_certificates;
use aspen_client::{Address, KvClient};
use tempfile::NamedTempFile;

use crate::connection::Target;
use crate::failure::Failure;
use crate::host;
use crate::terminal::Terminal;
use crate::words::quoted;

pub(super) const TOKEN_FILE: &str = "token";
const CA_FILE: &str = "ca.pem";

pub(super) struct ClientFiles {
    name: String,
    directory: PathBuf,
    urls: Vec<String>,
    /// The CA's certificates in PEM format, if the members have TLS and this command knows their CA.
    ca: Option<String>,
}

impl ClientFiles {
    /// Collects all that the program needs except its token, and creates the directory.
    pub async fn prepare(
        client: &KvClient,
        target: &Target,
        name: &str,
        directory: &Path,
    ) -> Result<Self, Failure> {
        let token = directory.join(TOKEN_FILE);
        if token.symlink_metadata().is_ok() {
            return Err(Failure::usage(
                "file_exists",
                format!(
                    "{} already exists, and may hold a token that is in use; no client was added",
                    token.display()
                ),
                "delete that file, or pass another directory with --out",
            ));
        }
        let urls = client.client_urls().await?;
        let ca = if has_tls(&urls) { target.trusted_ca()? } else { None };
        let directory = create_writable(directory).map_err(|error| {
            Failure::usage(
                "bad_output",
                format!(
                    "cannot write into the directory {}: {error}; no client was added",
                    directory.display()
                ),
                "pass a writable directory with --out",
            )
        })?;
        Ok(Self { name: name.to_owned(), directory, urls, ca })
    }

    /// Writes the files, and prints how to use them. A shell can run the printed text.
    pub fn finish(self, terminal: &mut Terminal<'_>, token: &str) -> Result<(), Failure> {
        if let Err(error) = self.write(terminal, token) {
            return Err(Failure::usage(
                "bad_output",
                format!(
                    "the client {} was added, but its files cannot be written into {}: {error}",
                    self.name,
                    self.directory.display()
                ),
                "run `aspen client revoke NAME`, and add the client again with another directory",
            ));
        }
        let token_file = self.directory.join(TOKEN_FILE);
        let ca_file = self.ca.map(|_| self.directory.join(CA_FILE));
        if terminal.is_json() {
            return terminal.json(&serde_json::json!({
                "endpoints": self.urls,
                "token_file": token_file.to_string_lossy(),
                "ca_file": ca_file.as_deref().map(Path::to_string_lossy),
            }));
        }
        if ca_file.is_none() && has_tls(&self.urls) {
            terminal.note("wrote no ca.pem, because --ca-cert is not set. Unless the members' CA is a public one, give the program its certificate too");
        }
        let urls = quoted(self.urls.join(","));
        let name = quoted(&self.name);
        let token_file = quoted(token_file);
        let ca = |variable: &str| {
            ca_file.as_ref().map(|file| format!(" {variable}={}", quoted(file))).unwrap_or_default()
        };
        terminal.line(&format!("# The client {name} is added. To use its files with aspen:"))?;
        terminal.line(&format!("export ASPEN_ADDR={urls}"))?;
        terminal.line(&format!("export ASPEN_TOKEN_FILE={token_file}{}", ca("ASPEN_CA_CERT")))?;
        terminal.line("# For etcdctl and other clients of etcd, the token is the password:")?;
        terminal.line(&format!("export ETCDCTL_ENDPOINTS={urls}"))?;
        terminal.line(&format!("export ETCDCTL_USER={name}:\"$(cat {token_file})\"{}", ca("ETCDCTL_CACERT")))
    }

    fn write(&self, terminal: &mut Terminal<'_>, token: &str) -> io::Result<()> {
        if let Some(ca) = &self.ca {
            write_ca(terminal, &self.directory, ca)?;
        }
        draft(&self.directory, &format!("{token}\n"), 0o600)?
            .persist_noclobber(self.directory.join(TOKEN_FILE))?;
        File::open(&self.directory)?.sync_all()
    }
}

/// Writes the CA that this command trusts into a program's directory, if it has one and connects with TLS.
pub(super) fn save_ca(terminal: &mut Terminal<'_>, target: &Target, directory: &Path) -> io::Result<()> {
    // A lent command reaches its node without TLS, but the program that gets the files does not.
    let needs_ca = target.addresses().iter().any(Address::has_tls)
        || host::is_lending() && target.trusted_secrets().is_some();
    if needs_ca && let Some(ca) = target.trusted_ca().map_err(io::Error::other)? {
        write_ca(terminal, directory, &ca)?;
    }
    Ok(())
}

/// Writes `ca.pem`, unless it already has all certificates of `pem`. It may then have more, because the
/// cluster is changing its CA.
fn write_ca(terminal: &mut Terminal<'_>, directory: &Path, pem: &str) -> io::Result<()> {
    let path = directory.join(CA_FILE);
    let draft = draft(directory, pem, 0o644)?;
    let trusted = read_certificates(draft.path()).map_err(io::Error::other)?;
    let has_content = path.metadata().is_ok_and(|file| file.len() > 0);
    let old = match read_certificates(&path) {
        Err(error) if has_content => {
            draft.persist(&path)?;
            terminal.note_with_names(&format!(
                "warning: replaced a file that may have had other CAs, because {error}. If the program needs another CA too, add it again"
            ));
            return Ok(());
        }
        old => old.unwrap_or_default(),
    };
    let is_kept = trusted.iter().all(|ca| old.contains(ca));
    if !is_kept {
        draft.persist(&path)?;
    }
    if old.iter().any(|ca| !trusted.contains(ca)) {
        let path = path.display();
        terminal.note_with_names(&if is_kept {
            format!("warning: kept {path}, which also has a CA that this command does not trust. Unless the cluster is changing to that CA, take it out of the file")
        } else {
            format!("warning: replaced {path}, which had a CA that this command does not trust. If the program needs that CA too, add it again")
        });
    }
    Ok(())
}

fn draft(directory: &Path, text: &str, mode: u32) -> io::Result<NamedTempFile> {
    let mut file = NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().set_permissions(Permissions::from_mode(mode))?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn has_tls(urls: &[String]) -> bool {
    urls.iter().any(|url| url.starts_with("https://"))
}

/// Creates `directory` if it is missing, checks that it takes a new file, and returns its absolute path.
fn create_writable(directory: &Path) -> io::Result<PathBuf> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    tempfile::tempfile_in(directory)?.write_all(b"\n")?;
    std::path::absolute(directory)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::terminal::colour::Colours;

    #[test]
    fn no_ca_leaves_the_file_without_a_warning() {
        let [a, b] = ["AQID", "BAUG"]
            .map(|der| format!("-----BEGIN CERTIFICATE-----\n{der}\n-----END CERTIFICATE-----\n"));
        let both = format!("{a}{b}");
        let malformed = format!("{b}-----BEGIN CERTIFICATE-----\n");
        for (old, trusted, stored, warning) in [
            (&a, &both, &both, None),
            (&both, &a, &both, Some("warning: kept")),
            (&b, &a, &a, Some("warning: replaced")),
            (&malformed, &a, &a, Some("PEM section that is truncated")),
            (&String::new(), &a, &a, None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            std::fs::write(dir.path().join(CA_FILE), old).unwrap();
            let mut said = Vec::new();
            let mut terminal = Terminal {
                stdin: &mut io::empty(),
                stdout: &mut io::sink(),
                stderr: &mut said,
                is_interactive: false,
                shows_report: false,
                colours: Colours::default(),
            };
            write_ca(&mut terminal, dir.path(), trusted).unwrap();
            assert_eq!(&std::fs::read_to_string(dir.path().join(CA_FILE)).unwrap(), stored);
            let said = String::from_utf8(said).unwrap();
            assert!(warning.map_or(said.is_empty(), |warning| said.contains(warning)), "{said}");
        }
    }
}
