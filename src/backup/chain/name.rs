//! The names of a chain's files. The names have all that a writer needs to resume, because a writer cannot
//! decrypt the files.
//!
//! ```text
//! chain-CLUSTER-BASE-TAG.backup
//! chain-CLUSTER-BASE-TAG.FROM.TO.MARK.changes
//! ```
//!
//! `BASE`, `FROM` and `TO` are positions such as `000000000042-20260301T020000123Z`, and `TAG` and `MARK` are
//! hexadecimal. An encrypted file has `.age` after its name. All of this must stay stable.

use aspen_model::{ClusterId, Revision};
use aspen_store::copies::backup::{ChainId, Position};
use chrono::{DateTime, NaiveDateTime};

use super::mark::{Kind, Mark};

pub const PREFIX: &str = "chain-";
const TIME: &str = "%Y%m%dT%H%M%S%3fZ";
const ENCRYPTED: &str = ".age";
const CLUSTER_ID_CHARS: usize = 36;

/// What a directory listing shows about the full backup that a backup chain starts with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Base {
    pub is_encrypted: bool,
    pub bytes: u64,
}

/// Describes a change file of a backup chain, using only the file's name and size. These values sort by start position, so each
/// file comes after the file that it continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeFile {
    pub from: Position,
    pub to: Position,
    pub mark: Mark,
    pub is_encrypted: bool,
    pub bytes: u64,
}

impl ChangeFile {
    /// Whether the backup command may append the next change file at the end of this one. It is false for two kinds of file:
    ///
    /// - A provisional file, whose changes a later file will repeat.
    /// - A seal, which only describes the chain's full backup and has no changes.
    pub fn is_final(&self) -> bool {
        matches!(self.mark.kind(), Kind::Timed | Kind::Untimed)
    }

    pub fn name(&self, chain: ChainId) -> String {
        let (from, to) = (position(self.from), position(self.to));
        format!("{}.{from}.{to}.{:x}.changes{}", stem(chain), self.mark.0, suffix(self.is_encrypted))
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Base(Base),
    Changes(ChangeFile),
}

/// Returns the name of a backup chain. The names of all its files begin with this name.
pub fn stem(chain: ChainId) -> String {
    format!("{PREFIX}{}-{}-{:08x}", chain.cluster_id, position(chain.base), chain.tag)
}

pub fn base_name(chain: ChainId, is_encrypted: bool) -> String {
    format!("{}.backup{}", stem(chain), suffix(is_encrypted))
}

/// Whether this is the name of a chain's file.
pub fn is_name(name: &str) -> bool {
    parse(name, 0).is_some()
}

/// Splits a name of the form `chain-CLUSTER...` into the cluster ID and the text after it.
pub(super) fn split_cluster(name: &str) -> Option<(ClusterId, &str)> {
    let (cluster_id, rest) = name.strip_prefix(PREFIX)?.split_at_checked(CLUSTER_ID_CHARS)?;
    Some((cluster_id.parse().ok()?, rest))
}

pub(super) fn parse(name: &str, bytes: u64) -> Option<(ChainId, Entry)> {
    let is_encrypted = name.ends_with(ENCRYPTED);
    let (cluster_id, rest) = split_cluster(name.strip_suffix(suffix(is_encrypted))?)?;
    let fields: Vec<_> = rest.strip_prefix('-')?.split('.').collect();
    let (base, tag) = fields[0].rsplit_once('-')?;
    let chain = ChainId { base: parse_position(base)?, cluster_id, tag: u32::from_str_radix(tag, 16).ok()? };
    let (generated, entry) = match fields[1..] {
        ["backup"] => (base_name(chain, is_encrypted), Entry::Base(Base { is_encrypted, bytes })),
        [from, to, mark, "changes"] => {
            let (from, to) = (parse_position(from)?, parse_position(to)?);
            let file =
                ChangeFile { from, to, mark: Mark(u64::from_str_radix(mark, 16).ok()?), is_encrypted, bytes };
            (file.name(chain), Entry::Changes(file))
        }
        _ => return None,
    };
    // Accept the name only if it is exactly what a writer would generate. The parsers above also accept other spellings.
    (generated == name).then_some((chain, entry))
}

fn suffix(is_encrypted: bool) -> &'static str {
    if is_encrypted { ENCRYPTED } else { "" }
}

fn position(at: Position) -> String {
    let time = DateTime::from_timestamp_millis(at.time_ms.cast_signed()).unwrap_or_default();
    format!("{:012}-{}", at.revision.0, time.format(TIME))
}

fn parse_position(text: &str) -> Option<Position> {
    let (revision, time) = text.split_once('-')?;
    let time_ms = NaiveDateTime::parse_from_str(time, TIME).ok()?.and_utc().timestamp_millis();
    Some(Position { revision: Revision(revision.parse().ok()?), time_ms: time_ms.try_into().ok()? })
}
