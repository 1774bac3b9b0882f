//! Warns if other users can read a file with S3 credentials or age secret keys. It only warns, because
//! refusing such a file would stop scheduled backups.

use std::path::{Path, PathBuf};

use aspen_backup::location::Location;
use aspen_backup::s3;
use aspen_transport::secret_file;

use crate::args::SourceArgs;
use crate::output::Terminal;

/// Warns if other users can read one of the secret files in `args`. These are the age identity files and, if
/// `location` is on S3, the S3 credentials file.
pub(crate) fn warn_of_exposed_secrets(terminal: &mut Terminal<'_>, location: &Path, args: &SourceArgs) {
    let is_object = matches!(Location::parse(location), Ok(Location::Object { .. }));
    let credentials = s3::credentials_file(&args.access().s3, &s3::of_process).filter(|_| is_object);
    let credentials_dir = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
    for path in args.identity.iter().chain(&credentials) {
        if let Ok(metadata) = path.metadata()
            && metadata.is_file()
            && let Err(exposed) = secret_file::check_mode(path, &metadata, credentials_dir.as_deref())
        {
            terminal.note(&exposed.to_string());
        }
    }
}
