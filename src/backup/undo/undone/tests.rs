use aspen_model::{AuthorKind, KeyRange};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::undo::Action;
use crate::undo::rules::decide_undone;

/// A change of the one key, with its author.
type Write = (KeyValue, Option<Author>);

fn history(random: &mut StdRng) -> Vec<Write> {
    let (client, user) = (Author::new(AuthorKind::Client, "a"), Author::new(AuthorKind::User, "a"));
    let authors = [Some(client.clone()), Some(client), Some(user), Some(AuthorKind::Hidden.into()), None];
    let write = |mod_revision| {
        let version = random.random_range(0..2);
        let value = if version == 0 { Vec::new() } else { vec![random.random_range(0..3_u8)] }.into();
        let row = KeyValue { key: "k".into(), value, version, mod_revision, ..KeyValue::default() };
        (row, authors.choose(random).unwrap().clone())
    };
    (1..6).map(write).collect()
}

fn existing(row: &KeyValue) -> Option<&KeyValue> {
    (row.version != 0).then_some(row)
}

#[test]
fn undo_by_author_writes_only_over_that_authors_changes_and_names_the_first_other() {
    let (mut random, author) = (StdRng::seed_from_u64(1), Author::new(AuthorKind::Client, "a"));
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..10_000 {
        // The first write lies before the range.
        let writes = &history(&mut random)[..random.random_range(2..6)];
        let last = random.random_range(2..=writes.len());
        let revisions = format!("2..{last}").parse().unwrap();
        let mut changes = AuthoredChanges::new(revisions, ByAuthor::new((&author).into()));
        for (row, author) in writes[1..].iter().cloned() {
            changes.add(Event::Change { row, time_ms: None, author }, &KeyRange::all().into()).unwrap();
        }
        let unknown = writes[1..last].iter().filter(|(_, author)| author.is_none()).count();
        assert_eq!(changes.by.unknown.changes, unknown as u64, "{writes:?}");
        let undone = Undone::pop(&mut changes.of(&author).unwrap().0.finish().unwrap()).unwrap();

        let is_selected = |index: &usize| *index < last && writes[*index].1.as_ref() == Some(&author);
        let first = (1..writes.len()).find(is_selected);
        assert_eq!(undone.is_some(), first.is_some(), "{writes:?}");
        let (Some(undone), Some(first)) = (undone, first) else { continue };
        let before = existing(undone.preceding.as_ref().unwrap_or(&writes[0].0));
        assert_eq!(before, existing(&writes[first - 1].0), "{writes:?}");
        let other = (first..writes.len()).find(|index| !is_selected(index)).map(|index| &writes[index]);
        let named = other.map(|(row, author)| LaterWrite::new(row.mod_revision.into(), author.as_ref()));
        assert_eq!(undone.later, named, "{writes:?}");

        let now = existing(&writes[writes.len() - 1].0);
        let action = decide_undone(before, &undone, now);
        let differs = before.map(|row| &row.value) != now.map(|row| &row.value);
        assert_eq!(action.writes(), differs && other.is_none(), "{writes:?}");
        let newest_other = (first..writes.len()).rfind(|index| !is_selected(index));
        let is_replaced = newest_other.is_some_and(|index| {
            existing(&writes[index].0).map(|row| &row.value) != now.map(|row| &row.value)
        });
        assert_eq!(action == Action::KeepChanged, (differs && other.is_some()) || is_replaced, "{writes:?}");
        seen.insert(action);
    }
    assert_eq!(seen.len(), 5, "{seen:?}");
}
