//! Why a backup cannot be stored, fetched, encrypted or decrypted. No message contains a secret or a signed
//! URL.

use std::io;
use std::path::PathBuf;

use aspen_client::tls::TlsFileError;

/// Parts of the error codes of full S3 stores, such as `QuotaExceeded` and `XMinioStorageFull`.
const FULL_CODE_PARTS: [&str; 2] = ["Quota", "StorageFull"];

/// Backblaze B2 reports a full account only in its message. This text must stay the same as B2's.
const CAP_EXCEEDED: &str = "cap exceeded";

/// The kind of an error, which decides the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An argument or a file is wrong.
    Input,
    /// The same attempt may succeed later.
    Outage,
    /// The arguments are valid, but the cluster or the store is in a state that forbids the operation.
    Refusal,
    /// A change may or may not have taken effect.
    UnknownOutcome,
}

#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("invalid location {}: {reason}", path.display())]
    Location { path: PathBuf, reason: &'static str },
    #[error("--keep needs a directory, but {} does not end with /", path.display())]
    KeepWithoutDirectory { path: PathBuf },
    #[error("--follow needs a directory, but {} is none", path.display())]
    FollowWithoutDirectory { path: PathBuf },
    #[error("{} is a directory, not a backup, and holds no chain", path.display())]
    Directory { path: PathBuf },
    #[error("the node did not name its cluster, so the backup cannot be given a name")]
    NoCluster,
    #[error("cannot use {origin} for encryption: {reason}")]
    Recipient { origin: String, reason: String },
    #[error("cannot use {origin} for decryption: {reason}")]
    Identity { origin: String, reason: String },
    #[error("{} is encrypted, but no key was given", path.display())]
    NoIdentity { path: PathBuf },
    #[error("{} is not encrypted to any of the given keys", path.display())]
    WrongIdentity { path: PathBuf },
    #[error("{} is encrypted with a passphrase or ASCII-armored, which aspen does not read", path.display())]
    OtherEncryption { path: PathBuf },
    #[error("{} is corrupt or incomplete: {reason}", path.display())]
    Corrupt { path: PathBuf, reason: String },
    #[error("{} is a zip archive with {reason}, which aspen does not read", path.display())]
    Archive { path: PathBuf, reason: &'static str },
    #[error("cannot read a backup from {}: {reason}", path.display())]
    NoInput { path: PathBuf, reason: &'static str },
    #[error("{} is compressed with gzip", path.display())]
    Gzip { path: PathBuf },
    #[error("no S3 store is named")]
    NoEndpoint,
    #[error("invalid S3 endpoint or region: {reason}")]
    Endpoint { reason: String },
    #[error("{proxy} is not an http:// or https:// URL with percent-encoded credentials")]
    MalformedProxy { proxy: String },
    #[error(transparent)]
    BadCaFile(#[from] TlsFileError),
    #[error("this system has no CA certificates with which to verify {endpoint}")]
    NoCaCertificates { endpoint: String },
    #[error("no S3 credentials were given")]
    NoCredentials,
    #[error("cannot use the S3 credentials in {origin}: {reason}")]
    Credentials { origin: String, reason: String },
    #[error("cannot {operation} at {endpoint}: {failure}")]
    Request { operation: String, endpoint: String, failure: Failure },
    #[error("{} differs from what was uploaded", path.display())]
    NotAsUploaded { path: PathBuf },
    #[error("the backup is larger than an upload can be, which is {max}")]
    TooLarge { max: bytesize::ByteSize },
    #[error("cannot {operation} {}: {source}", path.display())]
    File { operation: &'static str, path: PathBuf, source: io::Error },
    #[error("the command was interrupted")]
    Interrupted,
    #[error("the new backup is stored, but older ones may remain: {0}")]
    Retention(Box<StorageError>),
}

/// Why one request to an S3 store failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error("{0}")]
    Network(String),
    #[error("{proxy} answers with status 407")]
    ProxyLogin { proxy: String },
    #[error("invalid response: {0}")]
    Invalid(String),
    #[error("the response ended before its result")]
    CutShort,
    #[error("the store has confirmed the upload, but does not show the object")]
    NotVisible,
    #[error("status {status}{}", details(code, message))]
    Refused { status: u16, code: String, message: String },
}

fn details(code: &str, message: &str) -> String {
    [code, message].iter().filter(|text| !text.is_empty()).flat_map(|text| [": ", text]).collect()
}

impl Failure {
    /// Whether the same request may succeed later. That includes an error with status 200, which a store
    /// sends if it fails after it has begun its response.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Network(_) | Self::CutShort | Self::NotVisible => true,
            Self::ProxyLogin { .. } | Self::Invalid(_) => false,
            Self::Refused { status, code, .. } => {
                matches!(status, 200 | 408 | 429 | 500 | 502..=504)
                    || matches!(code.as_str(), "RequestTimeout" | "BadDigest" | "IncompleteBody")
            }
        }
    }

    /// Whether the store says that an object or an upload does not exist.
    pub fn is_absent(&self) -> bool {
        matches!(self, Self::Refused { status: 404, code, .. } if code != "NoSuchBucket")
    }

    /// Whether the S3 store has no space, or the bucket is over its quota. Different stores report that with
    /// different error codes.
    pub fn is_full(&self) -> bool {
        let Self::Refused { status, code, message } = self else { return false };
        *status == 507
            || FULL_CODE_PARTS.iter().any(|part| code.contains(*part))
            || message.contains(CAP_EXCEEDED)
    }

    pub fn is_archived(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if code == "InvalidObjectState")
    }

    /// Whether the response seems to come from a reverse proxy that cannot reach the S3 store behind it. Such
    /// a response has status 404 or 5xx, but lacks the S3 error code that the store itself would send.
    pub fn is_without_store(&self) -> bool {
        matches!(self, Self::Refused { status: 404 | 500.., code, .. } if code.is_empty())
    }

    /// Whether the store refuses the credentials.
    pub fn is_denied(&self) -> bool {
        match self {
            Self::Refused { status: 401 | 403, code, .. } => {
                !code.is_empty() && code != "RequestTimeTooSkewed"
            }
            Self::Refused { code, .. } => matches!(code.as_str(), "ExpiredToken" | "InvalidToken"),
            _ => false,
        }
    }

    fn action(&self) -> &'static str {
        match self {
            _ if self.is_full() => "free some space in the store, or raise the bucket's quota",
            _ if self.is_archived() => "bring the object back from the archive with the store's own tool",
            Self::ProxyLogin { .. } => "check the proxy's credentials, or add the store to NO_PROXY",
            Self::Refused { code, .. } if code == "RequestTimeTooSkewed" => "correct this machine's clock",
            Self::Refused { code, .. } if code == "NoSuchBucket" => "check the bucket's name, or create it",
            Self::Refused { code, .. } if code == "NoSuchKey" => {
                "list the backups with `aspen backup --list s3://BUCKET/DIRECTORY/`"
            }
            Self::Refused { status: 401 | 403, .. } => {
                "check the S3 credentials and their permissions, the region, and this machine's clock"
            }
            Self::Refused { status: 301 | 307, .. } => {
                "pass the bucket's region with --s3-region, or its endpoint with --s3-endpoint"
            }
            Self::NotVisible => {
                "check the store, and verify the backup with `aspen backup --check FILE` if it appears"
            }
            Self::Refused { status: 412, .. } => "try again when no process is replacing the object",
            _ => "check --s3-endpoint, --s3-region and --s3-ca-cert, and that the store is healthy",
        }
    }
}

impl StorageError {
    /// Returns why the request to the S3 store failed, or `None` if this error is not about such a request.
    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Request { failure, .. } => Some(failure),
            _ => None,
        }
    }

    /// Whether the error is that one file needs another decryption key, or was archived by the store. Other
    /// files may still be readable.
    pub fn is_locked(&self) -> bool {
        matches!(self, Self::NoIdentity { .. } | Self::WrongIdentity { .. })
            || self.failure().is_some_and(Failure::is_archived)
    }

    pub fn cause(&self) -> Cause {
        match self {
            Self::Request { failure, .. } if failure.is_transient() => Cause::Outage,
            Self::Request { failure, .. } if failure.is_absent() => Cause::Input,
            Self::Request { .. } | Self::TooLarge { .. } | Self::Interrupted => Cause::Refusal,
            Self::NotAsUploaded { .. } | Self::NoCluster => Cause::Outage,
            Self::Retention(source) => source.cause(),
            _ => Cause::Input,
        }
    }

    pub fn code_and_action(&self) -> (&'static str, &'static str) {
        match self {
            Self::Location { .. } => ("bad_location", "pass a file, or s3://BUCKET/KEY"),
            Self::FollowWithoutDirectory { .. } => {
                ("bad_location", "pass a directory, or s3://BUCKET/DIRECTORY/")
            }
            Self::KeepWithoutDirectory { .. } => {
                ("bad_location", "end it with /, so that the backups get generated names")
            }
            Self::Directory { .. } => {
                ("bad_location", "pass one of the backups that `aspen backup --list DIRECTORY` shows")
            }
            Self::NoCluster => ("bad_location", "pass a file name, and check any proxy in front of the node"),
            Self::Recipient { .. } => (
                "bad_recipient",
                "pass public keys that begin with age1, as `age-keygen -y FILE` prints them",
            ),
            Self::Identity { .. } | Self::NoIdentity { .. } | Self::WrongIdentity { .. } => (
                "bad_identity",
                "pass the file that `age-keygen` wrote for one of the recipients with --identity FILE",
            ),
            Self::OtherEncryption { .. } => ("bad_identity", "decrypt it with `age --decrypt` first"),
            Self::Corrupt { .. } => {
                ("bad_backup", "use another backup, and verify new backups with `aspen backup --check FILE`")
            }
            Self::Archive { .. } => ("bad_backup", "unzip it, and pass the backup or the snapshot itself"),
            Self::Gzip { .. } => (
                "bad_backup",
                "pipe it through zcat, and pass - as the file. If it is a tar archive, unpack it instead",
            ),
            Self::NoInput { .. } => {
                ("bad_input", "pass a file, or check the program that writes to the pipe")
            }
            Self::NoEndpoint | Self::Endpoint { .. } => {
                ("bad_s3_settings", "pass --s3-endpoint https://HOST, or only --s3-region for Amazon S3")
            }
            Self::MalformedProxy { .. } => {
                ("bad_s3_settings", "correct the variable, or add the store to NO_PROXY")
            }
            Self::BadCaFile(_) | Self::NoCaCertificates { .. } => (
                "bad_tls_file",
                "pass the store's CA with --s3-ca-cert FILE, or install the system's CA certificates",
            ),
            Self::NoCredentials | Self::Credentials { .. } => (
                "bad_s3_settings",
                "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass a file that sets both with --s3-credentials-file FILE",
            ),
            Self::Request { failure, .. } => ("s3_failed", failure.action()),
            Self::NotAsUploaded { .. } => {
                ("s3_failed", "delete it if it is still there, check the store, and try again")
            }
            Self::TooLarge { .. } => {
                ("s3_failed", "back up to a file, and upload that with the store's own tool")
            }
            Self::File { .. } => ("bad_output", "check the directory and its permissions"),
            Self::Interrupted => ("interrupted", "repeat the command to restart the backup"),
            Self::Retention(source) => ("old_backups_remain", source.code_and_action().1),
        }
    }
}
