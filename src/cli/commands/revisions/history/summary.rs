//! Counts changes by author and prefix, for `aspen history --summary`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use aspen_backup::history::Count;
use aspen_model::{Author, KeyValue};
use serde::Serialize;

use crate::authors;
use crate::failure::Failure;
use crate::terminal::{Encoded, Terminal, readable};

/// Beyond this many rows, an author's further prefixes share one row. Keys that begin with a random ID would
/// otherwise get a row each.
const ROWS_MAX_COUNT: usize = 1_000;

/// It has a row for each author and each next path segment after the selected prefix.
pub(super) struct Summary {
    selected_bytes: usize,
    rows: BTreeMap<(Option<Author>, Vec<u8>), Row>,
}

struct Row {
    /// The longest prefix that ends with a slash, and that all keys of the row share.
    prefix: Vec<u8>,
    count: Count,
    deletes: u64,
}

#[derive(Serialize)]
struct RowForm<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    author: Option<&'a Author>,
    prefix: String,
    #[serde(flatten)]
    count: Count,
    puts: u64,
    deletes: u64,
}

impl Summary {
    pub(super) fn below(selected: &[u8]) -> Self {
        Self { selected_bytes: selected.len(), rows: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, change: &KeyValue, author: Option<Author>) {
        let key = &change.key[..];
        // A segment has at least one byte, so that a leading slash is not one by itself.
        let end = (self.selected_bytes + 1..key.len()).find(|index| key[*index] == b'/');
        let mut group = (author, key[..end.unwrap_or(0)].to_vec());
        if self.rows.len() >= ROWS_MAX_COUNT && !self.rows.contains_key(&group) {
            group.1.clear();
        }
        let first = || Row { prefix: key.to_vec(), count: Count::default(), deletes: 0 };
        let row = self.rows.entry(group).or_insert_with(first);
        let shared = row.prefix.iter().zip(key).take_while(|(old, new)| old == new).count();
        row.prefix
            .truncate(key[..shared].iter().rposition(|byte| *byte == b'/').map_or(0, |slash| slash + 1));
        row.count.add(change.mod_revision.into());
        row.deletes += u64::from(change.version == 0);
    }

    /// The row with the most changes comes first.
    fn sorted(&self) -> Vec<(Option<&Author>, &Row)> {
        let mut rows = Vec::from_iter(self.rows.iter().map(|((author, _), row)| (author.as_ref(), row)));
        rows.sort_by_key(|(_, row)| Reverse(row.count.changes));
        rows
    }

    pub(super) fn print(&self, terminal: &mut Terminal<'_>) -> Result<(), Failure> {
        let mut cells = Vec::new();
        for (author, Row { prefix, count, deletes }) in self.sorted() {
            let (count, deletes, puts) = (*count, *deletes, count.changes - deletes);
            if terminal.is_json() {
                terminal.json(&Encoded::new(|encoding| {
                    Ok(RowForm { author, prefix: encoding.encode(prefix, &"prefix")?, count, puts, deletes })
                })?)?;
            } else {
                cells.push(vec![
                    authors::shown(author),
                    if prefix.is_empty() { "-".to_owned() } else { readable(prefix) },
                    puts.to_string(),
                    deletes.to_string(),
                    format!("{}..{}", count.first_revision, count.last_revision),
                ]);
            }
        }
        if cells.is_empty() {
            return Ok(());
        }
        terminal.table(&["AUTHOR", "PREFIX", "PUTS", "DELETES", "REVISIONS"], cells)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(selected: &str, keys: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut summary = Summary::below(selected.as_bytes());
        for key in keys {
            summary.add(&KeyValue { key: key.into(), ..KeyValue::default() }, None);
        }
        summary
            .sorted()
            .iter()
            .map(|(_, row)| format!("{} {}", row.count.changes, readable(&row.prefix)))
            .collect()
    }

    #[test]
    fn row_shows_what_its_keys_share_below_the_next_segment() {
        let keys = ["/registry/pods/a/1", "/registry/pods/a/2", "/registry/pods/b/1", "/registry/leases/x"];
        assert_eq!(rows("", keys.map(str::to_owned)), ["4 /registry/"]);
        assert_eq!(rows("/registry/", keys.map(str::to_owned)), ["3 /registry/pods/", "1 /registry/leases/"]);
        assert_eq!(rows("", ["a", "b", "app/db/host"].map(str::to_owned)), ["2 ", "1 app/db/"]);
    }

    #[test]
    fn many_prefixes_share_a_row_and_are_all_counted() {
        let rows = rows("", (0..3_000).map(|number| format!("{number}/key")));
        assert_eq!((rows.len(), rows[0].as_str()), (ROWS_MAX_COUNT + 1, "2000 "));
    }
}
