//! The counts of one measurement on one node.
//!
//! A request takes one lookup, in a table by connection and group of keys. A full table is emptied into the ranking.

use std::collections::HashMap;

use aspen_model::json::{KeyName, LoadForm, TopReplyForm, TopRowForm};

use super::origin::Origin;
use super::ranking::{Ranking, add_to};

/// Rows of the table. Requests wait while it is emptied, so it is small.
const RECENT_MAX_COUNT: usize = 2_048;

#[derive(Debug)]
pub(super) struct Measurement {
    /// SipHash would be the largest cost of counting. Collisions can do little harm in a small table with a random seed.
    recent: HashMap<Vec<u8>, TopRowForm, foldhash::fast::RandomState>,
    /// The buffer for a key of `recent`.
    id: Vec<u8>,
    ranking: Ranking,
}

impl Measurement {
    pub(super) fn new(prefix: KeyName) -> Self {
        Self { recent: HashMap::default(), id: Vec::new(), ranking: Ranking::new(prefix) }
    }

    pub(super) fn count(&mut self, origin: &Origin, key: Option<&[u8]>, load: LoadForm) {
        let prefix = &self.ranking.prefix;
        // A range of all keys begins with a zero byte.
        let key = key.map(|key| if key == b"\0" { &key[..0] } else { key });
        if !key.unwrap_or_default().starts_with(&prefix.bytes) {
            return;
        }
        self.id.clear();
        origin.append_to(&mut self.id);
        if let Some(key) = key {
            self.id.push(b':');
            self.id.extend_from_slice(prefix.group_of(key));
        }
        if let Some(row) = self.recent.get_mut(&self.id) {
            return add_to(row, key, load);
        }
        if self.recent.len() >= RECENT_MAX_COUNT {
            self.ranking.add_connections(self.recent.drain().map(|(_, row)| row));
        }
        let mut row = TopRowForm::default();
        (row.address, row.port, row.user) = (Some(origin.address.to_string()), origin.port, origin.user());
        add_to(&mut row, key, load);
        self.recent.insert(self.id.clone(), row);
    }

    pub(super) fn finish(mut self) -> TopReplyForm {
        self.ranking.add_connections(self.recent.into_values());
        self.ranking.reply
    }
}
