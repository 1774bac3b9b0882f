//! Decides what a restore or an undo does with one key. It does no I/O.

use aspen_model::{KeyValue, Revision};
use serde::Serialize;

use super::plan_id::PlanId;
use super::revisions::Revisions;
use super::undone::Undone;

/// What a restore or an undo does with a key. The variant names appear in the JSON output, so they must stay
/// stable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Create,
    Overwrite,
    Delete,
    /// Nothing is written, because the key already has the value and the lease that would be restored.
    Unchanged,
    /// The key is left alone although it differs from the source, because neither `--replace` nor an import's
    /// `--overwrite` was given. In an undo, this means that a later revision has changed the key.
    KeepChanged,
    /// The key is left alone although the source lacks it, because only `--replace` would delete it.
    KeepNew,
    /// The key is left alone, because it has a lease, or an undo would give it one. It may be a lock or a
    /// registration.
    KeepLeased,
    LeaseEnded,
    /// The key is left alone, because a client wrote it during the restore. An import also uses this for a
    /// key that has a lease in the cluster.
    Conflict,
    /// The key is not restored, because the cluster refuses its write as too large, even in a transaction of
    /// its own.
    TooLarge,
}

impl Action {
    pub const ALL: [Self; 10] = [
        Self::Create,
        Self::Overwrite,
        Self::Delete,
        Self::Unchanged,
        Self::KeepChanged,
        Self::KeepNew,
        Self::KeepLeased,
        Self::LeaseEnded,
        Self::Conflict,
        Self::TooLarge,
    ];

    pub fn writes(self) -> bool {
        matches!(self, Self::Create | Self::Overwrite | Self::Delete)
    }
}

/// The kind of source that the cluster's keys are compared with and restored from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Basis {
    /// An earlier state of this cluster, read from its revision history or from its backup chain.
    #[default]
    History,
    Backup,
    /// The deleted keys that [`super::Deletions`] has found. All other keys of the cluster are ignored.
    Deletions,
    /// A file of `aspen export`, which leaves out keys with a lease.
    Export,
    /// The source is a backup, and the comparison shows what a full restore of it would change. A full
    /// restore replaces all keys and leases, even those that clients write meanwhile. This variant is used
    /// only for dry runs.
    FullRestore,
    /// The source is the cluster's state just before these revisions, which are to be undone. Only the keys
    /// that they changed are restored.
    Undo(Revisions),
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Rules {
    pub basis: Basis,
    /// Whether existing keys may be overwritten and deleted.
    pub replaces: bool,
    /// Whether existing keys may be overwritten even if `replaces` is false. This does not allow deleting
    /// keys.
    pub overwrites: bool,
    /// Whether an undo fails if a later revision has written one of its keys again. If false, the undo skips
    /// such keys.
    pub refuses_changed: bool,
    /// Whether keys that have a lease are left alone. An undo then also spares the keys that would get one,
    /// unless `lease_ttl_s` asks for those.
    pub spares_leased: bool,
    /// If set, leases that have expired or were revoked are granted again with this time to live, so that
    /// their keys can be restored.
    pub lease_ttl_s: Option<u64>,
    /// Whether a prefix may change longer names, such as `shop-test` for the prefix `shop`.
    pub includes_longer_names: bool,
    pub is_dry_run: bool,
    /// Whether a dry run shows each key's current value, and the value that would be restored.
    pub shows_values: bool,
    /// The dry run whose changes an import must make, and no others.
    pub demanded: Option<PlanId>,
}

impl Rules {
    /// Returns the default rules for restoring from `basis`, as if no flags were given.
    pub fn of(basis: Basis) -> Self {
        Self { basis, ..Self::default() }
    }

    pub fn is_undo(self) -> bool {
        matches!(self.basis, Basis::Undo(_))
    }

    /// Whether the command fails because of a key for which `planned` has become `outcome`. `seen_revision`
    /// is the key's `mod_revision` when it was compared.
    pub(super) fn refuses(self, planned: Action, outcome: Action, seen_revision: i64) -> bool {
        let is_since_dry_run =
            |dry_run: PlanId| planned.writes() || Revision::from(seen_revision) > dry_run.revision;
        matches!(outcome, Action::KeepChanged | Action::Conflict)
            && (self.refuses_changed || self.demanded.is_some_and(is_since_dry_run))
    }

    /// Decides what happens to a key, given its row in the source (`old`) and in the cluster (`now`). `began`
    /// is the cluster's revision when the command began to read the cluster's keys. Returns `None` for a key
    /// that the restore ignores.
    pub(super) fn decide(
        self,
        old: Option<&KeyValue>,
        now: Option<&KeyValue>,
        began: Revision,
    ) -> Option<Action> {
        let action = match (old, now) {
            (None, None) => return None,
            (Some(_), None) => Action::Create,
            (Some(old), Some(now)) if content(old) == content(now) => Action::Unchanged,
            (Some(_), Some(_)) if self.replaces || self.overwrites => Action::Overwrite,
            (Some(_), Some(_)) => Action::KeepChanged,
            (None, Some(_)) if self.basis == Basis::Deletions => return None,
            (None, Some(now)) if self.basis == Basis::Export && now.lease != 0 => return None,
            (None, Some(_)) if self.replaces => Action::Delete,
            (None, Some(_)) => Action::KeepNew,
        };
        let is_newer = now.is_some_and(|now| {
            Revision::from(now.mod_revision) > began || (self.basis == Basis::Export && now.lease != 0)
        });
        Some(if action.writes() && is_newer && self.basis != Basis::FullRestore {
            Action::Conflict
        } else {
            action
        })
    }

    /// Corrects `action` for the leases of a key. `old` is the lease that the key would get, and `now` is the
    /// one that it has. Either is 0 for no lease. `has_ended` says whether `old` has expired or was revoked.
    ///
    /// A live lease does not prove that its client still wants the key, because a client can release a lock
    /// and keep the lease. A spared key never counts as changed, or each busy lock would make the whole undo
    /// fail.
    pub(super) fn respect_leases(self, action: Action, old: i64, now: i64, has_ended: bool) -> Action {
        let needs_grant = action.writes() && has_ended;
        let may_be_lock = if self.is_undo() {
            // With `lease_ttl_s`, a live lease may be one that an interrupted run of this undo has granted.
            let is_requested = self.lease_ttl_s.is_some() && action.writes();
            now != 0 || (old != 0 && !needs_grant && !is_requested)
        } else {
            now != 0 && self.replaces
        };
        match action {
            Action::Unchanged => action,
            _ if self.spares_leased && may_be_lock => Action::KeepLeased,
            // If the key has another lease now, no client would renew the old one.
            _ if needs_grant && (self.lease_ttl_s.is_none() || now != 0) => Action::LeaseEnded,
            _ => action,
        }
    }

    /// Whether to accept a requested key, prefix or pattern that matches nothing in the source. The restore
    /// then deletes all current keys that match it. This is allowed only with `--replace`, and only if the
    /// source is the cluster's own history. If a backup lacks those keys, the user has more likely picked the
    /// wrong file.
    pub(super) fn may_empty(self) -> bool {
        self.replaces && self.basis == Basis::History
    }

    /// Returns a key's place in the order of writes: lower ranks are written first. Deleted keys are restored
    /// in the reverse order of their deletion. In any other restore, all keys have rank 0.
    pub(super) fn rank(self, old: &KeyValue) -> u64 {
        if self.basis == Basis::Deletions { u64::MAX - old.mod_revision.cast_unsigned() } else { 0 }
    }
}

/// Decides what an undo does with one key. `before` is the key's row before the undone revisions, and `now`
/// is its current row. `last` is its last change in those revisions, which has version 0 if it is a delete.
///
/// A key that has changed since `last` is left alone. A later put counts as a change even if it repeats the
/// value, because the client that sent it relies on that value. Equal revisions do not prove that the key is
/// unchanged, so the values are compared too: a full restore from another cluster's backup can bring in a key
/// with the same revision.
fn decide_undo(before: Option<&KeyValue>, last: &KeyValue, now: Option<&KeyValue>) -> Action {
    let left = (last.version != 0).then_some((last.mod_revision, content(last)));
    match (before, now) {
        _ if before.map(content) == now.map(content) => Action::Unchanged,
        _ if left != now.map(|now| (now.mod_revision, content(now))) => Action::KeepChanged,
        (None, _) => Action::Delete,
        (_, None) => Action::Create,
        _ => Action::Overwrite,
    }
}

/// Like [`decide_undo`], but also leaves the key alone if `undone` names a later write. The rows alone do not
/// show every such write: a key may have been created and deleted again.
///
/// A key that equals `before` is refused too if the author has made it so by replacing what someone else
/// wrote inside the range, because that damage would remain behind a success.
pub(super) fn decide_undone(before: Option<&KeyValue>, undone: &Undone, now: Option<&KeyValue>) -> Action {
    let last = undone.last.as_ref().expect("an undo covers only keys with a selected change");
    let is_lost = |other: &KeyValue| (other.version != 0).then(|| content(other)) != now.map(content);
    match decide_undo(before, last, now) {
        action if action.writes() && undone.later.is_some() => Action::KeepChanged,
        Action::Unchanged if undone.replaced.as_ref().is_some_and(is_lost) => Action::KeepChanged,
        action => action,
    }
}

fn content(row: &KeyValue) -> (&[u8], i64) {
    (&row.value, row.lease)
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn row(random: &mut StdRng) -> Option<KeyValue> {
        random.random_bool(0.7).then(|| KeyValue {
            value: vec![random.random_range(0..2_u8)].into(),
            lease: random.random_range(0..2),
            mod_revision: random.random_range(1..9),
            ..KeyValue::default()
        })
    }

    #[test]
    fn key_ends_as_in_the_source_unless_it_is_protected() {
        let mut random = StdRng::seed_from_u64(1);
        let content = |row: &Option<KeyValue>| row.as_ref().map(|row| (row.value.clone(), row.lease));
        for basis in [Basis::History, Basis::Backup, Basis::Deletions, Basis::Export].repeat(1_000) {
            let rules = Rules { replaces: random.random(), overwrites: random.random(), ..Rules::of(basis) };
            let (old, now) = (row(&mut random), row(&mut random));
            let is_protected = now.as_ref().is_some_and(|now| {
                let is_unknown = (basis == Basis::Deletions && old.is_none())
                    || (basis == Basis::Export && now.lease != 0);
                !(rules.replaces || (rules.overwrites && old.is_some())) || now.mod_revision > 5 || is_unknown
            });
            let after = match rules.decide(old.as_ref(), now.as_ref(), Revision(5)) {
                Some(Action::Create | Action::Overwrite) => content(&old),
                Some(Action::Delete) => None,
                _ => content(&now),
            };
            assert_eq!(after, content(if is_protected { &now } else { &old }), "{rules:?} {old:?} {now:?}");
        }
    }

    #[test]
    fn undo_neither_writes_nor_fails_for_a_key_with_a_live_lease() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let [before, left, now] = [(); 3].map(|()| row(&mut random));
            let last = left.map_or_else(KeyValue::default, |put| KeyValue { version: 1, ..put });
            let plain = decide_undo(before.as_ref(), &last, now.as_ref());
            let [old, now] = [before, now].map(|row| row.unwrap_or_default().lease);
            let has_ended = old != 0 && random.random_bool(0.5);
            let grants = random.random_bool(0.5);
            let basis = Basis::Undo(Revisions { first: Revision(2), last: Revision(2) });
            let rules = Rules { spares_leased: true, lease_ttl_s: grants.then_some(60), ..Rules::of(basis) };
            let action = rules.respect_leases(plain, old, now, has_ended);
            if plain == Action::Unchanged || (old, now) == (0, 0) {
                assert_eq!(action, plain);
            } else if now != 0 || !(has_ended || grants) {
                assert_eq!(action, Action::KeepLeased);
            } else {
                assert_eq!(action.writes(), plain.writes() && grants);
            }
        }
    }

    #[test]
    fn undo_writes_only_over_the_very_row_that_its_revisions_left() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..10_000 {
            let [before, left, now] = [(); 3].map(|()| row(&mut random));
            let last = left.clone().map_or_else(KeyValue::default, |put| KeyValue { version: 1, ..put });
            let action = decide_undo(before.as_ref(), &last, now.as_ref());
            let is_done = before.as_ref().map(content) == now.as_ref().map(content);
            assert_eq!(action == Action::Unchanged, is_done, "{before:?} {left:?} {now:?}");
            assert_eq!(action.writes(), !is_done && left == now, "{before:?} {left:?} {now:?}");
            assert!(!action.writes() || (action == Action::Delete) == before.is_none());
        }
    }
}
