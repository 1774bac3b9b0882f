//! The value that the dry run of an import prints, and that the import can demand. It lets the import prove
//! that it does what the dry run has shown, without storing anything and without the cluster's history.
//!
//! `1234-17-9f86d081884c7d65` says:
//!
//! | Part | Meaning | What it reveals later |
//! |---|---|---|
//! | `1234` | the revision of the dry run | A key with a higher `mod_revision` was written since. |
//! | `17` | how many of the imported keys existed | If fewer exist from before that revision, one was deleted since. |
//! | `9f86…` | a hash of the cluster's ID, the prefix, the flags and the imported keys | The import has other input. |
//!
//! # Invariants
//!
//! The import's own writes change none of the parts, so an interrupted import can be repeated with the same
//! value.

use std::str::FromStr;

use aspen_model::{ClusterId, KeyRange, KeyValue, Revision};

#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{revision}-{existing_keys}-{input_hash:016x}")]
pub struct PlanId {
    pub revision: Revision,
    existing_keys: u64,
    input_hash: u64,
}

impl PlanId {
    pub fn has_input_of(self, other: Self) -> bool {
        self.input_hash == other.input_hash
    }
}

impl serde::Serialize for PlanId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl FromStr for PlanId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let [revision, existing_keys, hash] = Vec::from_iter(text.split('-'))[..] else { return None };
            Some(Self {
                revision: Revision(revision.parse().ok()?),
                existing_keys: existing_keys.parse().ok()?,
                input_hash: u64::from_str_radix(hash, 16).ok()?,
            })
        };
        parse().ok_or("expected the value that --dry-run has printed, such as 1234-17-9f86d081884c7d65")
    }
}

/// Computes a [`PlanId`] from the imported keys, in their order.
pub(super) struct PlanIdBuilder {
    revision: Revision,
    existing_keys: u64,
    hasher: blake3::Hasher,
}

impl PlanIdBuilder {
    /// `flags` are those that change what the import writes.
    pub(super) fn new(
        revision: Revision,
        cluster_id: Option<ClusterId>,
        scope: &[KeyRange],
        flags: [bool; 2],
    ) -> Self {
        let mut builder = Self { revision, existing_keys: 0, hasher: blake3::Hasher::new() };
        builder.hash(cluster_id.map(|id| id.to_string()).unwrap_or_default().as_bytes());
        builder.hash(&flags.map(u8::from));
        for range in scope {
            builder.hash(&range.key);
        }
        builder
    }

    /// Adds an imported key. `now` is its row in the cluster.
    pub(super) fn add(&mut self, imported: &KeyValue, now: Option<&KeyValue>) {
        self.hash(&imported.key);
        self.hash(&imported.value);
        self.existing_keys +=
            u64::from(now.is_some_and(|now| Revision::from(now.create_revision) <= self.revision));
    }

    fn hash(&mut self, bytes: &[u8]) {
        self.hasher.update(&(bytes.len() as u64).to_le_bytes()).update(bytes);
    }

    pub(super) fn finish(self) -> PlanId {
        let start = *self.hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes");
        PlanId {
            revision: self.revision,
            existing_keys: self.existing_keys,
            input_hash: u64::from_be_bytes(start),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::super::rules::{Action, Basis, Rules};
    use super::*;

    const PLANNED_AT: Revision = Revision(10);

    /// One key of a model: its value in the files, and its row in the cluster.
    #[derive(Clone, Debug)]
    struct Key(Option<KeyValue>, Option<KeyValue>);

    impl Key {
        fn set(&mut self, value: Option<u8>, revision: i64) {
            let create_revision = self.1.as_ref().map_or(revision, |row| row.create_revision);
            self.1 = value.map(|value| KeyValue { create_revision, mod_revision: revision, ..row(value) });
        }

        fn wanted(&self) -> Option<u8> {
            self.0.as_ref().map(|row| row.value[0])
        }

        fn value(&self) -> Option<u8> {
            self.1.as_ref().map(|row| row.value[0])
        }
    }

    fn row(value: u8) -> KeyValue {
        KeyValue { value: vec![value].into(), ..KeyValue::default() }
    }

    fn id_of(keys: &[Key]) -> PlanId {
        let mut builder = PlanIdBuilder::new(PLANNED_AT, None, &[], [true, false]);
        for Key(imported, now) in keys {
            imported.iter().for_each(|imported| builder.add(imported, now.as_ref()));
        }
        builder.finish()
    }

    fn is_refused(keys: &[Key], demanded: PlanId) -> bool {
        let rules = Rules { replaces: true, demanded: Some(demanded), ..Rules::of(Basis::Export) };
        let refuses = |Key(imported, now): &Key| {
            let action =
                rules.decide(imported.as_ref(), now.as_ref(), PLANNED_AT).unwrap_or(Action::Unchanged);
            rules.refuses(action, action, now.as_ref().map_or(0, |row| row.mod_revision))
        };
        id_of(keys) != demanded || keys.iter().any(refuses)
    }

    #[test]
    fn own_writes_never_refuse_a_plan_and_a_hotfix_that_it_would_undo_always_does() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let mut value = || Some(random.random_range(0..3_u8)).filter(|value| *value > 0);
            let mut keys = [(); 3].map(|()| Key(value().map(row), None));
            keys.iter_mut().for_each(|key| key.set(value(), 5));
            let (planned, demanded) = (keys.clone(), id_of(&keys));
            assert_eq!(demanded.to_string().parse(), Ok(demanded));
            for key in keys
                .iter_mut()
                .filter(|key| key.value() != key.wanted())
                .take(usize::from(value().unwrap_or(0)))
            {
                key.set(key.wanted(), 11);
            }
            assert!(!is_refused(&keys, demanded), "{planned:?} {keys:?}");
            keys[0].set(value(), 12);
            // A key that is absent, as it was for the dry run, is created as that has shown.
            let is_as_planned = keys[0].value().is_none() && planned[0].value().is_none();
            let would_undo = keys[0].value() != keys[0].wanted() && !is_as_planned;
            assert_eq!(is_refused(&keys, demanded), would_undo, "{planned:?} {keys:?}");
        }
    }
}
