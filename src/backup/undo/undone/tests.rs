//! Random histories of one key are undone by author, and compared with a model.

use std::collections::BTreeSet;

use aspen_model::KeyRange;
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::undo::Action;
use crate::undo::rules::decide_undone;

/// A change of the one key, with its author. The change at index 0 has revision 1, and lies before the range.
type Write = (KeyValue, Option<Author>);

fn culprit() -> Author {
    Author::new(AuthorKind::Client, "a")
}

fn history(random: &mut StdRng) -> Vec<Write> {
    let others = [Some(Author::new(AuthorKind::User, "a")), Some(AuthorKind::Hidden.into()), None];
    let mut writes = Vec::<Write>::new();
    for mod_revision in 1..random.random_range(3..9) {
        let delete = KeyValue { key: "k".into(), mod_revision, ..KeyValue::default() };
        let put = KeyValue {
            value: vec![random.random_range(0..3_u8)].into(),
            version: 1,
            lease: random.random_bool(0.3).into(),
            ..delete.clone()
        };
        let author = if random.random() { Some(culprit()) } else { others.choose(random).unwrap().clone() };
        writes.push(if writes.last().is_some_and(|(row, _)| row.lease != 0) && random.random() {
            (delete, Some(AuthorKind::Expiry.into()))
        } else {
            (if random.random_bool(0.7) { put } else { delete }, author)
        });
    }
    writes
}

fn existing(row: &KeyValue) -> Option<&KeyValue> {
    (row.version != 0).then_some(row)
}

fn state(row: &KeyValue) -> Option<(Bytes, i64)> {
    existing(row).map(|row| (row.value.clone(), row.lease))
}

fn named((row, author): &Write) -> PastWrite {
    PastWrite::new(row.mod_revision.into(), author.as_ref())
}

/// What an undo does with the key.
#[derive(Debug, PartialEq)]
struct Outcome {
    action: Action,
    /// The row that a write would bring back.
    before: KeyValue,
    later: Option<PastWrite>,
    restored: Option<PastWrite>,
}

/// Undoes the culprit's changes in the revisions from 2 to `last`.
fn undo(writes: &[Write], last: usize, extent: Extent) -> Option<Outcome> {
    let revisions = format!("2..{last}").parse().unwrap();
    let mut changes = AuthoredChanges::new(revisions, ByAuthor::new((&culprit()).into()));
    for (row, author) in writes[1..].iter().cloned() {
        changes.add(Event::Change { row, time_ms: None, author }, &KeyRange::all().into()).unwrap();
    }
    let unknown = writes[1..last].iter().filter(|(_, author)| author.is_none()).count();
    assert_eq!(changes.by.unknown.changes, unknown as u64, "{writes:?}");
    let mut keys = changes.of(&culprit(), extent).unwrap().0.finish().unwrap();
    let undone = keys.pop_message::<Undone>().unwrap()?;
    let before = undone.preceding.clone().unwrap_or_else(|| writes[0].0.clone());
    let action = decide_undone(existing(&before), &undone, existing(&writes[writes.len() - 1].0));
    Some(Outcome { action, before, later: undone.later, restored: undone.restored })
}

/// Whether each write is the culprit's inside the range, or the expiry of such a write.
fn selection(writes: &[Write], last: usize) -> Vec<bool> {
    let is_own = |index: usize| (1..last).contains(&index) && writes[index].1 == Some(culprit());
    let is_expiry = |index: usize| writes[index].1 == Some(AuthorKind::Expiry.into());
    (0..writes.len()).map(|index| is_own(index) || (is_expiry(index) && is_own(index - 1))).collect()
}

/// The index of the write that the key's present state comes from, if the culprit has made it.
fn culprits_newest(writes: &[Write]) -> Option<usize> {
    let index = writes.iter().rposition(|(_, author)| *author != Some(AuthorKind::Expiry.into()))?;
    (writes[index].1 == Some(culprit())).then_some(index)
}

/// The rule, as the manual states it.
fn model(writes: &[Write], last: usize, extent: Extent) -> Option<Outcome> {
    let is_selected = selection(writes, last);
    let runs =
        Vec::from_iter((1..writes.len()).filter(|index| is_selected[*index] && !is_selected[index - 1]));
    let start = *if extent == Extent::LastRun { runs.last() } else { runs.first() }?;
    let others = Vec::from_iter((start..writes.len()).filter(|index| !is_selected[*index]));
    let before = &writes[start - 1];
    let now = state(&writes[writes.len() - 1].0);
    let own = culprits_newest(writes);
    let replaced = others.iter().rfind(|index| **index < last && own.is_some());
    let has_replaced_other = replaced.is_some_and(|index| state(&writes[*index].0) != now);
    let action = match (state(&before.0), &now) {
        (old, _) if old == now && !has_replaced_other => Action::Unchanged,
        _ if !others.is_empty() => Action::KeepChanged,
        (None, _) => Action::Delete,
        (_, None) => Action::Create,
        _ => Action::Overwrite,
    };
    let later = others.first().map(|first| {
        let blamed = own.filter(|own| *own >= last && writes[*first].1 != Some(culprit()));
        named(&writes[blamed.unwrap_or(*first)])
    });
    let restored = (start != runs[0]).then(|| named(before));
    Some(Outcome { action, before: before.0.clone(), later, restored })
}

/// Random histories, each with the last revision of a range.
fn cases() -> impl Iterator<Item = (Vec<Write>, usize)> {
    let mut random = StdRng::seed_from_u64(1);
    (0..10_000).map(move |_| {
        let writes = history(&mut random);
        let last = random.random_range(2..=writes.len());
        (writes, last)
    })
}

#[test]
fn undo_by_author_decides_as_the_model_does() {
    for (extent, kinds) in [(Extent::AllOrNone, 5), (Extent::LastRun, 10)] {
        let mut seen = BTreeSet::new();
        for (writes, last) in cases() {
            let outcome = undo(&writes, last, extent);
            assert_eq!(outcome, model(&writes, last, extent), "{extent:?} through {last}: {writes:?}");
            seen.extend(outcome.map(|outcome| (outcome.action, outcome.restored.is_some())));
        }
        assert_eq!(seen.len(), kinds, "{seen:?}");
    }
}

#[test]
fn key_is_not_called_equal_if_the_author_has_replaced_anothers_write_of_the_range() {
    let mut equal_to_start_count = 0;
    for (writes, last) in cases() {
        let (now, newest_author) = &writes[writes.len() - 1];
        let is_selected = selection(&writes, last);
        let Some(first) = is_selected.iter().position(|is_selected| *is_selected) else { continue };
        let Some(other) = (first..last).rfind(|index| !is_selected[*index]) else { continue };
        if *newest_author != Some(culprit()) || state(now) == state(&writes[other].0) {
            continue;
        }
        equal_to_start_count += usize::from(last < writes.len() && state(now) == state(&writes[first - 1].0));
        for extent in [Extent::AllOrNone, Extent::LastRun] {
            let action = undo(&writes, last, extent).unwrap().action;
            assert_ne!(action, Action::Unchanged, "{extent:?} through {last}: {writes:?}");
        }
    }
    assert!(equal_to_start_count > 0, "no history returns to its start after the range");
}

#[test]
fn undo_of_the_last_run_leaves_the_newest_other_write_and_its_repetition_changes_nothing() {
    for (mut writes, last) in cases() {
        let Some(outcome) = undo(&writes, last, Extent::LastRun) else { continue };
        let newest_other = selection(&writes, last).iter().rposition(|is_selected| !is_selected).unwrap();
        let after = if outcome.action.writes() { &outcome.before } else { &writes[writes.len() - 1].0 };
        assert_eq!(state(after), state(&writes[newest_other].0), "through {last}: {writes:?}");
        if !outcome.action.writes() {
            continue;
        }
        // A period without an end also covers the first undo, which the culprit itself may have run.
        let written =
            KeyValue { mod_revision: writes[writes.len() - 1].0.mod_revision + 1, ..outcome.before };
        let lasts = if last == writes.len() { vec![last, last + 1] } else { vec![last] };
        for operator in [culprit(), AuthorKind::NodeToken.into()] {
            writes.push((written.clone(), Some(operator)));
            for last in &lasts {
                let repeated = undo(&writes, *last, Extent::LastRun).unwrap();
                assert_eq!(repeated.action, Action::Unchanged, "through {last}: {writes:?}");
            }
            writes.pop();
        }
    }
}
