//! The flags that say which state a command reads, and how it reaches and decrypts a backup.

use std::path::{Path, PathBuf};
use std::time::Duration;

use aspen_backup::access::{Access, S3Settings};
use aspen_backup::location::Location;
use aspen_backup::moment::Moment;
use aspen_backup::s3;
use aspen_backup::stored::Stored;
use aspen_transport::secret_file;
use clap::builder::BoolishValueParser;
use clap::{ArgGroup, Args};

use crate::arguments::home_path;
use crate::terminal::Terminal;
use crate::words::Words;

/// Arguments that choose which version of the keys to read: an earlier revision or time, the node's local
/// data, or a backup.
#[derive(Debug, Args)]
pub(crate) struct StateArgs {
    /// Read at this revision
    #[arg(long, value_name = "REVISION")]
    pub rev: Option<u64>,
    /// Read as of the start of this second, such as 14:05 (today, in this machine's zone),
    /// 2026-03-01T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME", conflicts_with_all = ["rev", "stale"])]
    pub at: Option<Moment>,
    /// Serializable read: use the node's local data, which needs no quorum but may be out of date
    #[arg(long, conflicts_with_all = ["backup", "backup_access"])]
    pub stale: bool,
    /// A backup in place of the cluster.
    #[command(flatten)]
    pub offline: OfflineArgs,
}

/// Arguments that make a command read from a backup instead of the cluster.
#[derive(Debug, Args)]
// Make the decryption and S3 flags require `--backup`. Otherwise, a user who forgot it would read the live
// cluster's keys, and believe that they came from a backup.
#[command(group = ArgGroup::new("backup_access").multiple(true).requires("backup")
    .args(["identity", "s3_endpoint", "s3_region", "s3_credentials_file", "s3_ca_cert"]))]
pub(crate) struct OfflineArgs {
    /// Read this backup, etcd snapshot or directory of a backup chain, without contacting a node
    #[arg(long, value_name = "LOCATION", value_parser = home_path())]
    pub backup: Option<PathBuf>,
    /// How to read the backup.
    #[command(flatten)]
    pub source: SourceArgs,
}

impl OfflineArgs {
    /// Returns the backup or the chains that `--backup` names, or `None` if that flag is not given.
    pub(crate) fn stored(&self, terminal: &mut Terminal<'_>) -> Option<Stored<'_>> {
        Some(self.source.stored(terminal, self.backup.as_ref()?))
    }
}

/// Arguments of the commands that read a backup.
#[derive(Debug, Args)]
pub(crate) struct SourceArgs {
    /// Decrypt with the age secret keys in this file; may be repeated
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    pub identity: Vec<PathBuf>,
    /// How to reach the store.
    #[command(flatten)]
    pub s3: S3Args,
}

impl SourceArgs {
    pub(crate) fn access(&self) -> Access {
        let args = self.s3.clone();
        let s3 = S3Settings {
            endpoint: args.s3_endpoint,
            region: args.s3_region,
            credentials_file: args.s3_credentials_file,
            ca_cert: args.s3_ca_cert,
            virtual_host: args.s3_virtual_host,
            timeout: args.timeout,
        };
        Access { identity: self.identity.clone(), s3, ..Access::default() }
    }

    /// Returns the backup or the chains at `location`.
    pub(crate) fn stored<'p>(&self, terminal: &mut Terminal<'_>, location: &'p Path) -> Stored<'p> {
        self.warn_of_exposed_secrets(terminal, location);
        Stored::new(location, self.access())
    }

    /// Warns if other users can read an age identity file or, if `location` is on S3, the file of
    /// credentials. It only warns, because refusing such a file would stop scheduled backups.
    pub(crate) fn warn_of_exposed_secrets(&self, terminal: &mut Terminal<'_>, location: &Path) {
        let is_object = matches!(Location::parse(location), Ok(Location::Object { .. }));
        let credentials = s3::credentials_file(&self.access().s3, &s3::of_process).filter(|_| is_object);
        let credentials_dir = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
        for path in self.identity.iter().chain(&credentials) {
            if let Ok(metadata) = path.metadata()
                && metadata.is_file()
                && let Err(exposed) = secret_file::check_mode(path, &metadata, credentials_dir.as_deref())
                && !terminal.is_json()
            {
                terminal.note_with_names(&exposed.to_string());
            }
        }
    }

    /// Appends `--backup` and these flags to the suggested command `words`, so that it reads the same backup.
    pub(crate) fn with_backup(&self, words: Words, backup: Option<&Path>) -> Words {
        let words = words
            .flag("--backup", backup)
            .flag("--s3-endpoint", self.s3.s3_endpoint.as_ref())
            .flag("--s3-region", self.s3.s3_region.as_ref())
            .flag("--s3-credentials-file", self.s3.s3_credentials_file.as_ref())
            .flag("--s3-ca-cert", self.s3.s3_ca_cert.as_ref())
            .switch("--s3-virtual-host", backup.is_some() && self.s3.s3_virtual_host);
        self.identity.iter().fold(words, |words, file| words.flag("--identity", Some(file)))
    }
}

/// Arguments for `s3://` locations.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct S3Args {
    /// URL of the S3 store [default: AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or Amazon S3 if a region is set]
    #[arg(long, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// Region of the bucket [default: AWS_REGION, AWS_DEFAULT_REGION, or us-east-1]
    #[arg(long, value_name = "REGION")]
    pub s3_region: Option<String>,
    /// File with aws_access_key_id and aws_secret_access_key [default: AWS_ACCESS_KEY_ID and
    /// AWS_SECRET_ACCESS_KEY, AWS_SHARED_CREDENTIALS_FILE, or ~/.aws/credentials]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    pub s3_credentials_file: Option<PathBuf>,
    /// PEM file with the CA certificates of the S3 store [default: AWS_CA_BUNDLE, or the system's CAs]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    pub s3_ca_cert: Option<PathBuf>,
    /// Put the bucket into the host name of --s3-endpoint instead of its path
    #[arg(long, env = "ASPEN_S3_VIRTUAL_HOST", value_parser = BoolishValueParser::new())]
    pub s3_virtual_host: bool,
    /// The global `--timeout`.
    #[arg(from_global)]
    pub timeout: Option<Duration>,
}
