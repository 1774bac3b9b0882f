//! Keeps the clients, key prefixes and connections that cause the most load.
//!
//! # Invariants
//! The total load is exact. A row never overstates its load. A row can understate its load, but only if it
//! was dropped earlier for not being among the heaviest.

use std::cmp::{Ordering, Reverse};

use aspen_model::NodeId;
use aspen_model::json::{KeyName, LoadForm, TopReplyForm, TopRowForm};

/// The most rows in each of the lists of clients, prefixes and connections. All three must fit in one message
/// between members.
const ROWS_MAX_COUNT: usize = 200;

/// Rows are ranked by their bytes, and each request, error or watch counts as this many extra bytes. So a
/// client with many small requests can rank high too.
const REQUEST_WEIGHT_BYTES: u128 = 1_024;

#[derive(Debug)]
pub(crate) struct Ranking {
    pub(super) prefix: KeyName,
    pub(crate) reply: TopReplyForm,
}

impl Ranking {
    pub(crate) fn new(prefix: KeyName) -> Self {
        Self { prefix, reply: TopReplyForm::default() }
    }

    /// Adds rows to the total, and to the lists of clients, prefixes and connections. Each row is the load of
    /// one connection on one group of keys.
    pub(super) fn add_connections(&mut self, rows: impl Iterator<Item = TopRowForm>) {
        for row in rows {
            let mut client = row.clone();
            let mut prefix = TopRowForm::default();
            client.port = None;
            (prefix.prefix, prefix.load) = (row.prefix.clone(), row.load);
            self.reply.total += row.load;
            self.reply.clients.push(client);
            self.reply.prefixes.push(prefix);
            self.reply.connections.push(row);
        }
        self.condense();
    }

    pub(crate) fn add_member(&mut self, node_id: NodeId, counts: Option<TopReplyForm>) {
        let Some(mut counts) = counts else { return self.reply.missing.push(node_id) };
        for row in &mut counts.connections {
            row.node_id = Some(node_id);
        }
        self.reply.total += counts.total;
        self.reply.clients.extend(counts.clients);
        self.reply.prefixes.extend(counts.prefixes);
        self.reply.connections.extend(counts.connections);
        self.condense();
    }

    fn condense(&mut self) {
        let by_origin = |a: &TopRowForm, b: &TopRowForm| {
            (a.port, a.node_id, &a.address, &a.user).cmp(&(b.port, b.node_id, &b.address, &b.user))
        };
        let by_group = |a: &TopRowForm, b: &TopRowForm| {
            let [a, b] = [a, b].map(|row| key_of(row).map(|key| self.prefix.group_of(key)));
            a.cmp(&b)
        };
        keep_heaviest(&mut self.reply.clients, &by_origin);
        keep_heaviest(&mut self.reply.prefixes, &by_group);
        keep_heaviest(&mut self.reply.connections, &|a, b| by_origin(a, b).then_with(|| by_group(a, b)));
    }
}

/// Merges the rows that `order` compares as equal, and keeps the `ROWS_MAX_COUNT` rows with the most load,
/// the highest first.
fn keep_heaviest(rows: &mut Vec<TopRowForm>, order: &dyn Fn(&TopRowForm, &TopRowForm) -> Ordering) {
    rows.sort_unstable_by(order);
    rows.dedup_by(|row, kept| {
        let is_same = order(row, kept).is_eq();
        if is_same {
            add_to(kept, key_of(row), row.load);
        }
        is_same
    });
    rows.sort_by_cached_key(|row| Reverse(weight(row.load)));
    rows.truncate(ROWS_MAX_COUNT);
}

pub(super) fn add_to(row: &mut TopRowForm, key: Option<&[u8]>, load: LoadForm) {
    row.load += load;
    if let Some(key) = key {
        row.prefix.get_or_insert_with(|| KeyName::of(key)).widen_to(key);
    }
}

fn key_of(row: &TopRowForm) -> Option<&[u8]> {
    row.prefix.as_ref().map(|prefix| &prefix.bytes[..])
}

fn weight(load: LoadForm) -> u128 {
    let count = u128::from(load.requests) + u128::from(load.errors) + u128::from(load.watches);
    count * REQUEST_WEIGHT_BYTES + u128::from(load.received_bytes) + u128::from(load.sent_bytes)
}
