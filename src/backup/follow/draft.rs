//! Defines `Draft`, the plan for a backup chain's next change file, and encodes that file.

use std::collections::VecDeque;
use std::io;

use aspen_model::{Event, EventType};
use aspen_store::copies::backup::{ChainId, ChangeWriter, Position};
use bytes::Bytes;

use super::authors::Authors;
use super::feed::Pending;
use super::poll::Catalog;
use crate::chain::ChangeFile;
use crate::chain::mark::{Kind, Mark, Sum, Users, Witness};
use crate::encryption::{Encryption, Recipients};
use crate::rows::backup_row;

pub(super) struct Draft {
    pub(super) chain: ChainId,
    pub(super) from: Position,
    pub(super) to: Position,
    pub(super) kind: Kind,
    /// The time of each revision that the file will hold. The entries correspond, in order, to the first
    /// revisions in the queue of pending changes.
    pub(super) times_ms: Vec<u64>,
    pub(super) users: Users,
    pub(super) witness: Option<Witness>,
    pub(super) catalog: Option<Catalog>,
    /// Whether the time of the file's last revision is unknown. If so, that revision may have been written
    /// later than `to.time_ms`.
    pub(super) ends_in_hole: bool,
    /// Whether the file reaches the revision that the cluster had when it was last polled, so that no further
    /// file is needed for now.
    pub(super) is_complete: bool,
}

impl Draft {
    /// Returns the draft of a provisional file from `from` to `to`. A provisional file saves changes without
    /// their exact times, and without information about the cluster's users.
    pub(super) fn between(chain: ChainId, from: Position, to: Position) -> Self {
        Self {
            chain,
            from,
            to,
            kind: Kind::Provisional,
            times_ms: Vec::new(),
            users: Users::UNKNOWN,
            witness: None,
            catalog: None,
            ends_in_hole: true,
            is_complete: false,
        }
    }

    /// Whether the planned change file has something new to record. That is a new revision, changed leases or
    /// users, or the end of a period in which write times are unknown. A file without any of those would only
    /// show that nothing has changed.
    pub(super) fn has_content(&self) -> bool {
        let ends_hole = self.kind == Kind::Untimed && !self.ends_in_hole;
        self.to.revision > self.from.revision || (self.is_complete && (self.catalog.is_some() || ends_hole))
    }

    /// Encodes the change file, and encrypts it if there are `recipients`. Returns the description from which
    /// the file's name is built, and the bytes to store.
    pub(super) fn encode(
        &self,
        pending: &VecDeque<Pending>,
        authors: &Authors,
        recipients: &Recipients,
    ) -> io::Result<(ChangeFile, Bytes)> {
        let revisions = || pending.iter().zip(&self.times_ms);
        // Only a cluster at version 6 names authors. Until then, all files keep the format that an earlier
        // release reads after a downgrade.
        let mut writer = if revisions().any(|(it, _)| authors.of(it.changes.revision).is_some()) {
            ChangeWriter::begin_with_authors(Vec::new(), self.chain, self.from)?
        } else {
            ChangeWriter::begin(Vec::new(), self.chain, self.from)?
        };
        for (Pending { changes, .. }, &time_ms) in revisions() {
            writer.revision(Position { revision: changes.revision, time_ms })?;
            if let Some(author) = authors.of(changes.revision) {
                writer.author(&author.to_bytes())?;
            }
            changes.events.iter().try_for_each(|event| add(&mut writer, event))?;
        }
        let to = writer.finish(self.to, self.catalog.as_ref().map(|(_, catalog)| &**catalog))?;
        let mut encryption = Encryption::begin(recipients).map_err(io::Error::other)?;
        let mut content = Vec::from(encryption.convert(std::mem::take(writer.get_mut()).into()));
        content.extend_from_slice(&encryption.finish());
        let mark = Mark::new(self.kind, Sum::default().with(&content), self.users, self.witness);
        let file = ChangeFile {
            from: self.from,
            to,
            mark,
            is_encrypted: recipients.any(),
            bytes: content.len() as u64,
            is_run: false,
        };
        Ok((file, content.into()))
    }
}

/// Encodes the seal: a file without changes, whose name has the size and the checksum of the chain's full
/// backup.
pub(super) fn seal(chain: ChainId, base: Sum, recipients: &Recipients) -> io::Result<(ChangeFile, Bytes)> {
    let (file, content) = Draft::between(chain, chain.base, chain.base).encode(
        &VecDeque::new(),
        &Authors::default(),
        recipients,
    )?;
    Ok((ChangeFile { mark: Mark::seal(base, recipients.digest()), ..file }, content))
}

fn add(writer: &mut ChangeWriter<Vec<u8>>, event: &Event) -> io::Result<()> {
    let kv = event.kv.as_ref().expect("an event has a key");
    match event.r#type() {
        EventType::Delete => writer.delete(&kv.key),
        // The lease's time to live is not stored with the key. A restore takes it from the lists of leases
        // that change files record.
        EventType::Put => writer.put(&backup_row(kv, 0)),
    }
}
