//! Compares what a member or a backup holds with the writes that were acknowledged.

use anyhow::{Context, ensure};
use etcd_client::{Client, GetOptions};

use crate::drive::STALL_TIMEOUT;

/// The keys with one prefix.
pub struct Expected<'a> {
    pub prefix: String,
    /// Keys in their order, each with its value and the revision of its last acknowledged write.
    rows: Vec<(String, &'a [u8], i64)>,
}

impl<'a> Expected<'a> {
    /// Keeps the rows whose keys have the prefix.
    pub fn new(prefix: String, rows: impl Iterator<Item = (String, &'a [u8], i64)>) -> Self {
        let mut rows: Vec<_> = rows.filter(|(key, ..)| key.starts_with(&prefix)).collect();
        rows.sort_unstable();
        Self { prefix, rows }
    }

    /// Lists the keys in one reply, from the member's own data. The member must have caught up.
    pub async fn compare_member(&self, client: &Client) -> anyhow::Result<()> {
        let mut client = client.kv_client().max_decoding_message_size(usize::MAX);
        let list =
            client.get(self.prefix.as_str(), Some(GetOptions::new().with_prefix().with_serializable()));
        let reply = tokio::time::timeout(STALL_TIMEOUT, list).await.context("a list had no answer")??;
        self.compare(&Vec::from_iter(reply.kvs().iter().map(|kv| (kv.key(), kv.value(), kv.mod_revision()))))
    }

    /// A later revision is accepted, because writes continue, and one that failed may have taken effect.
    pub fn compare<B: AsRef<[u8]>>(&self, found: &[(B, B, i64)]) -> anyhow::Result<()> {
        let (prefix, count) = (&self.prefix, self.rows.len());
        ensure!(count > 0, "no key under {prefix} was written, so nothing can be compared. Store more data");
        ensure!(found.len() == count, "{prefix} has {} keys instead of {count}", found.len());
        for ((key, value, revision), (found_key, found_value, found_revision)) in self.rows.iter().zip(found)
        {
            ensure!(found_key.as_ref() == key.as_bytes(), "another key is in the place of {key}");
            ensure!(found_value.as_ref() == *value, "{key} has another value than was written");
            ensure!(found_revision >= revision, "{key} lacks the write of revision {revision}");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_key_another_value_and_a_lost_write_are_found() {
        let rows = ["a/2", "b/1", "a/1"].map(|key| (key.to_owned(), &b"v"[..], 5));
        let expected = Expected::new("a/".to_owned(), rows.into_iter());
        let first = ("a/1", "v", 5);
        expected.compare(&[first, ("a/2", "v", 6)]).unwrap();
        assert!(expected.compare(&[first]).is_err());
        for wrong in [("a/3", "v", 5), ("a/2", "w", 5), ("a/2", "v", 4)] {
            assert!(expected.compare(&[first, wrong]).is_err(), "{wrong:?}");
        }
    }
}
