//! Accumulates one node's client load during one `aspen top` measurement.
//!
//! Counting a request takes one lookup in a hash table. The table has a row for each pair of a connection and
//! a key group. A key group is the keys that share their next path segment after the measured prefix. When
//! the table is full, its rows are moved into the ranking of the heaviest clients, prefixes and connections.

use std::collections::HashMap;

use aspen_model::json::{KeyName, LoadForm, TopReplyForm, TopRowForm};

use super::origin::Origin;
use super::ranking::{Ranking, add_to};

/// The most rows in `recent` before they are moved into the ranking. Requests wait during that move, so the
/// number is small.
const RECENT_MAX_COUNT: usize = 2_048;

#[derive(Debug)]
pub(super) struct Measurement {
    /// The load that is not in the ranking yet, by connection and key group. It uses foldhash, because the
    /// default SipHash would be the largest cost of counting. Collisions can do little harm in a small table
    /// with a random seed.
    recent: HashMap<Vec<u8>, TopRowForm, foldhash::fast::RandomState>,
    /// A reusable buffer in which `count` builds its lookup key for `recent`.
    id: Vec<u8>,
    ranking: Ranking,
}

impl Measurement {
    pub(super) fn new(prefix: KeyName) -> Self {
        Self { recent: HashMap::default(), id: Vec::new(), ranking: Ranking::new(prefix) }
    }

    pub(super) fn count(&mut self, origin: &Origin, key: Option<&[u8]>, load: LoadForm) {
        let prefix = &self.ranking.prefix;
        // In etcd's API, a range of all keys starts at the key `\0`. Count it under the empty key.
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn heavy_client_is_found_among_a_million_in_bounded_memory() {
        let origin = |address| Origin::new(Some((Ipv4Addr::from_bits(address).into(), 1)), None);
        let (mut measurement, mut load) = (Measurement::new(KeyName::default()), LoadForm::default());
        load.requests = 1;
        for client in 0..1_000_000 {
            measurement.count(&origin(client), Some(format!("{client}/key").as_bytes()), load);
            // It begins when all lists are full.
            if client >= 500_000 && client % 100 == 0 {
                measurement.count(&origin(u32::MAX), Some(b"heavy/key"), load);
            }
            let TopReplyForm { clients, prefixes, connections, .. } = &measurement.ranking.reply;
            assert!(measurement.recent.len() + clients.len() + prefixes.len() + connections.len() < 3_000);
        }
        let reply = measurement.finish();
        assert_eq!(reply.total.requests, 1_005_000);
        assert_eq!(reply.clients[0].address.as_deref(), Some("255.255.255.255"));
        for rows in [reply.clients, reply.prefixes, reply.connections] {
            assert_eq!((&rows[0].prefix, rows[0].load.requests), (&Some(KeyName::of(b"heavy/key")), 5_000));
        }
    }
}
