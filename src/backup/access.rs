//! What is needed to reach and decrypt stored backups.

use std::path::PathBuf;
use std::time::Duration;

/// How to read a backup or a chain.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Files with age secret keys.
    pub identity: Vec<PathBuf>,
    pub s3: S3Settings,
}

/// How to reach `s3://` locations. Settings that are not given come from the environment.
#[derive(Clone, Debug, Default)]
pub struct S3Settings {
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub credentials_file: Option<PathBuf>,
    pub ca_cert: Option<PathBuf>,
    /// Whether the bucket is in the endpoint's host name instead of its path.
    pub virtual_host: bool,
    pub timeout: Option<Duration>,
}
