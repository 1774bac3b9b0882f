//! Finds the write for which an undo has refused a key, if the plan has seen only that the key differs.

use aspen_backup::Error;
use aspen_backup::history::{self, Event, Window};
use aspen_backup::stored::Stored;
use aspen_backup::undo::PastWrite;
use aspen_client::KvClient;
use aspen_model::{KeyRange, Revision};
use bytes::Bytes;

/// Returns the first change of `key` after the revision `after` that the chain or the cluster has. Errors are
/// ignored, because they must not replace the refusal that this explains.
pub(super) async fn find(
    client: &KvClient,
    chain: Option<&Stored<'_>>,
    key: Bytes,
    after: Revision,
) -> Option<PastWrite> {
    let range = KeyRange::key(key);
    let mut window = Window { after: Some(after), through: None };
    let mut found = None;
    let mut visit = |event: Event| match event {
        Event::Change { row, author, .. } if Revision::from(row.mod_revision) > after => {
            found = Some(PastWrite::new(row.mod_revision.into(), author.as_ref()));
            Err(Error::Stopped)
        }
        _ => Ok(()),
    };
    if let Some(chain) = chain {
        let read = history::of_chain(chain.path, &chain.access, &range.clone().into(), window, &mut visit);
        if matches!(read, Err(Error::Stopped)) {
            return found;
        }
        // The cluster may have compacted the revisions that the chain has.
        window.after = None;
    }
    history::of_cluster(client, &range, window, true, visit).await.ok();
    found
}
