//! Names the author of a write, and decides which authors a caller may learn.
//!
//! # Invariants
//! - An author comes from the credentials that this member has checked, never from the text of a request.
//! - Only a caller who may read the audit log learns the name or the kind of another sender. The end of a
//!   full page of authors still shows where one hidden sender followed another.

use aspen_model::json::{AuthorSpan, AuthorsShown};
use aspen_model::{Author, AuthorKind};
use bytes::Bytes;

use crate::Shared;
use crate::auth::authenticate::{Caller, Who};
use crate::error::ApiError;
use crate::policy::Audience;
use crate::server::connection::Channel;

/// The hexadecimal digits of the hash that ends a shortened name. They keep two long names apart.
const HASH_DIGITS_COUNT: usize = 16;

impl Caller {
    /// Returns the stored form of the author of this caller's writes. It is empty for a refused sender.
    pub(crate) fn author(&self) -> Bytes {
        match (&self.who, &self.connection.channel) {
            (Who::Operator, Channel::InProcess) => Bytes::from_static(&[AuthorKind::Program as u8]),
            (Who::Operator, _) => Bytes::from_static(&[AuthorKind::NodeToken as u8]),
            (Who::Client(client), _) => named(AuthorKind::Client, client.name.as_bytes()),
            (Who::User(user), _) => named(AuthorKind::User, &user.name),
            (Who::Anyone, Channel::Tls(Some(certificate))) => {
                named(AuthorKind::Certificate, certificate.name.as_bytes())
            }
            (Who::Anyone, _) => Bytes::from_static(&[AuthorKind::Anonymous as u8]),
            (Who::Nobody(_) | Who::Unconfirmed(_), _) => Bytes::new(),
        }
    }
}

fn named(kind: AuthorKind, name: &[u8]) -> Bytes {
    if name.len() <= Author::NAME_MAX_BYTES {
        return [&[kind as u8], name].concat().into();
    }
    let text = String::from_utf8_lossy(name);
    let end = text.floor_char_boundary(Author::NAME_MAX_BYTES - 1 - HASH_DIGITS_COUNT);
    let hash = blake3::hash(name).to_hex();
    Author::new(kind, format!("{}~{}", &text[..end], &hash.as_str()[..HASH_DIGITS_COUNT])).to_bytes().into()
}

/// What one caller may learn about authors.
pub(crate) struct AuthorFilter {
    pub(crate) shown: AuthorsShown,
    own: Option<Author>,
}

impl Shared {
    /// Call this after the read, so that the permissions are at least as new as the authors.
    pub(crate) async fn author_filter(&self, caller: &Caller) -> Result<AuthorFilter, ApiError> {
        let caller = self.reidentify(caller)?;
        let own = Author::from_bytes(&caller.author());
        let is_auditor = self.ensure_among(Audience::AUDITORS, &caller).await.is_ok();
        Ok(AuthorFilter { shown: if is_auditor { AuthorsShown::All } else { AuthorsShown::Own }, own })
    }
}

impl AuthorFilter {
    pub(crate) fn apply(&self, author: Author) -> Author {
        let is_shown = self.shown == AuthorsShown::All
            || matches!(author.kind, AuthorKind::Expiry | AuthorKind::Restore)
            || self.own.as_ref() == Some(&author);
        if is_shown { author } else { AuthorKind::Hidden.into() }
    }

    /// Hides authors, and then joins neighbours with the same author. The borders between hidden spans would
    /// show where one writer followed another.
    pub(crate) fn apply_to_spans(&self, spans: Vec<AuthorSpan>) -> Vec<AuthorSpan> {
        let mut joined: Vec<AuthorSpan> = Vec::with_capacity(spans.len());
        for AuthorSpan { first, last, author, .. } in spans {
            let author = self.apply(author);
            match joined.last_mut() {
                Some(before) if before.last + 1 == first && before.author == author => before.last = last,
                _ => joined.push(AuthorSpan::new(first, last, author)),
            }
        }
        joined
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_names_are_cut_between_characters_and_stay_apart() {
        let author = |end: &str| {
            Author::from_bytes(&named(AuthorKind::User, ("ü".repeat(100) + end).as_bytes())).unwrap()
        };
        assert_ne!(author("a"), author("b"));
        let name = author("a").name;
        assert!(name.len() <= Author::NAME_MAX_BYTES && name.contains("ü~"), "{name}");
    }

    #[test]
    fn others_are_hidden_and_joined_but_an_unknown_revision_stays_unknown() {
        let (own, expiry) = (Author::new(AuthorKind::Client, "web"), Author::from(AuthorKind::Expiry));
        let span = |first, last, author: &Author| AuthorSpan::new(first, last, author.clone());
        let (namesake, token) = (Author::new(AuthorKind::User, "web"), Author::from(AuthorKind::NodeToken));
        let stored = vec![
            span(1, 1, &own),
            span(2, 3, &namesake),
            span(4, 4, &token),
            span(6, 6, &token),
            span(7, 7, &expiry),
        ];
        let hidden = Author::from(AuthorKind::Hidden);
        let filter = AuthorFilter { shown: AuthorsShown::Own, own: Some(own.clone()) };
        assert_eq!(
            filter.apply_to_spans(stored.clone()),
            [span(1, 1, &own), span(2, 4, &hidden), span(6, 6, &hidden), span(7, 7, &expiry)]
        );
        assert_eq!(
            AuthorFilter { shown: AuthorsShown::All, own: None }.apply_to_spans(stored.clone()),
            stored
        );
    }
}
