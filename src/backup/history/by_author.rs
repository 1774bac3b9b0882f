//! Selects changes by their author, for `--by`. It does no I/O.
//!
//! # Invariants
//!
//! - A selection never mixes authors of different kinds who share a name.
//! - A change whose author is unknown is counted, because it may be one of the wanted author's.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use aspen_model::{Author, AuthorKind, Revision};

use crate::error::author::AuthorError;

/// The kinds that can be selected, with their spelling in an argument.
const KINDS: [(AuthorKind, &str); 8] = [
    (AuthorKind::Client, "client"),
    (AuthorKind::User, "user"),
    (AuthorKind::Certificate, "certificate"),
    (AuthorKind::NodeToken, "node-token"),
    (AuthorKind::Program, "program"),
    (AuthorKind::Anonymous, "anonymous"),
    (AuthorKind::Expiry, "expiry"),
    (AuthorKind::Restore, "restore"),
];

/// Also accepts a kind as a listing or its JSON spells it.
fn parse_kind(text: &str) -> Option<AuthorKind> {
    let text = text.replace([' ', '_'], "-");
    KINDS.into_iter().find(|(_, word)| *word == text).map(|(kind, _)| kind)
}

/// An author as a user names it: `web`, `client:web`, or a kind that has no names, such as `expiry`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthorName {
    kind: Option<AuthorKind>,
    name: String,
}

impl AuthorName {
    pub fn matches(&self, author: &Author) -> bool {
        match self.kind {
            Some(kind) => author.kind == kind && author.name == self.name,
            None if author.name.is_empty() => parse_kind(&self.name) == Some(author.kind),
            None => author.name == self.name,
        }
    }
}

/// The name that matches only this author.
impl From<&Author> for AuthorName {
    fn from(author: &Author) -> Self {
        Self { kind: Some(author.kind), name: author.name.clone() }
    }
}

impl FromStr for AuthorName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let with_kind = text.split_once([':', ' ']).and_then(|(kind, name)| Some((parse_kind(kind)?, name)));
        match with_kind {
            Some((kind, name)) if kind.has_name() != name.is_empty() => {
                Ok(Self { kind: Some(kind), name: name.to_owned() })
            }
            None if !text.is_empty() => Ok(Self { kind: None, name: text.to_owned() }),
            _ => Err("expected a name such as web, or a kind and a name such as client:web"),
        }
    }
}

impl fmt::Display for AuthorName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match KINDS.into_iter().find(|(kind, _)| Some(*kind) == self.kind) {
            Some((_, word)) => write!(f, "{word}:{}", self.name),
            None => f.write_str(&self.name),
        }
    }
}

/// A number of changes, and the revisions between which they lie. It is printed as JSON, so the field names
/// must stay stable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Count {
    pub changes: u64,
    pub first_revision: Revision,
    pub last_revision: Revision,
}

impl Count {
    pub fn add(&mut self, revision: Revision) {
        self.first_revision = if self.changes == 0 { revision } else { self.first_revision.min(revision) };
        self.last_revision = self.last_revision.max(revision);
        self.changes += 1;
    }
}

/// Picks one author's changes from those of a period, and remembers what makes that selection doubtful.
pub struct ByAuthor {
    pub name: AuthorName,
    /// The authors that have matched. There is at most one of each kind.
    found: BTreeSet<Author>,
    has_hidden: bool,
    /// The changes whose author is unknown.
    pub unknown: Count,
}

impl ByAuthor {
    pub fn new(name: AuthorName) -> Self {
        Self { name, found: BTreeSet::new(), has_hidden: false, unknown: Count::default() }
    }

    /// Records a change of the period, and returns whether it is selected.
    pub fn add(&mut self, revision: Revision, author: Option<&Author>) -> bool {
        let Some(author) = author else {
            self.unknown.add(revision);
            return false;
        };
        self.has_hidden |= author.kind == AuthorKind::Hidden;
        let is_selected = self.name.matches(author);
        if is_selected && !self.found.contains(author) {
            self.found.insert(author.clone());
        }
        is_selected
    }

    /// Returns the one author whose changes were selected, or `None` if no change was. It must be asked
    /// before the selection is used.
    pub fn author(&self) -> Result<Option<&Author>, AuthorError> {
        let name = self.name.to_string();
        // The cluster's own writes are never hidden.
        let is_public = [AuthorKind::Expiry, AuthorKind::Restore].map(|kind| self.name.matches(&kind.into()));
        match self.found.len() {
            0 if self.has_hidden && !is_public.contains(&true) => Err(AuthorError::Hidden { name }),
            0 | 1 => Ok(self.found.first()),
            _ => {
                let choices = self.found.iter().map(|author| AuthorName::from(author).to_string()).collect();
                Err(AuthorError::Ambiguous { name, choices })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(text: &str, authors: &[Author]) -> Result<Option<Author>, AuthorError> {
        let mut by = ByAuthor::new(text.parse().unwrap());
        for author in authors {
            by.add(Revision(2), Some(author));
        }
        by.author().map(Option::<&Author>::cloned)
    }

    #[test]
    fn shared_name_needs_its_kind_and_each_offered_choice_selects_one_author() {
        let named = [AuthorKind::Client, AuthorKind::User].map(|kind| Author::new(kind, "restore"));
        let authors = [&named[..], &[AuthorKind::Restore.into()]].concat();
        let Err(AuthorError::Ambiguous { choices, .. }) = select("restore", &authors) else { panic!() };
        assert_eq!(choices, ["client:restore", "user:restore", "restore:"]);
        for (choice, author) in choices.iter().zip(&authors) {
            assert_eq!(select(choice, &authors).unwrap().as_ref(), Some(author));
        }
    }

    #[test]
    fn author_is_selected_as_a_listing_shows_it() {
        let authors = [
            Author::new(AuthorKind::User, "system:node:a"),
            Author::new(AuthorKind::User, "client:web"),
            Author::new(AuthorKind::Client, "web"),
            AuthorKind::NodeToken.into(),
        ];
        for author in &authors {
            assert_eq!(select(&author.to_string(), &authors).unwrap().as_ref(), Some(author));
        }
        assert_eq!(select("system:node:a", &authors).unwrap().as_ref(), authors.first());
        for text in ["", "client:", "expiry:web"] {
            assert!(text.parse::<AuthorName>().is_err(), "{text}");
        }
    }

    #[test]
    fn hidden_author_is_neither_selected_nor_taken_for_absent() {
        let authors = [Author::new(AuthorKind::Client, "own"), AuthorKind::Hidden.into()];
        assert!(select("own", &authors).unwrap().is_some());
        for text in ["other", "hidden"] {
            assert!(matches!(select(text, &authors), Err(AuthorError::Hidden { .. })), "{text}");
        }
        assert_eq!(select("expiry", &authors).unwrap(), None);
    }
}
