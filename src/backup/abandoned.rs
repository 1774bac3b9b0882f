//! Removes the incomplete files of backup commands that were killed.

use crate::chain;
use crate::destination::Destination;
use crate::partial::{self, PARTIAL};
use crate::retention::Name;

/// Removes the incomplete files that killed backups have left in a local directory. Does nothing for S3. A
/// failure must not prevent the next backup, so it is ignored.
pub async fn remove(directory: &Destination) {
    let Destination::File(path) = directory else { return };
    let remove = |name: &str| {
        if name.strip_suffix(PARTIAL).is_some_and(|name| Name::parse(name).is_some() || chain::is_name(name))
        {
            partial::remove_if_abandoned(&path.join(name)).ok();
        }
    };
    directory.skim("", remove, |_| None).await.ok();
}
