//! The keys that a user or a client may read and write, in a form whose lookup is a binary search.
//!
//! A stored role is a list of permissions, which takes long to decode. `GrantCache` keeps the decoded
//! users and roles of one copy of the users, roles and clients.
//!
//! # Invariants
//!
//! - A cache belongs to one immutable copy, and is dropped with it. A change, a restore or a snapshot
//!   publishes a new copy with an empty cache, so no cache outlives a permission that it holds.
//! - A cache holds at most `max_bytes`. Roles that exceed it are decoded again for each request.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::{Arc, Mutex, MutexGuard};

use aspen_model::messages::authpb::{Permission, User};
use aspen_model::{Client, KeyRange};
use smallvec::SmallVec;

use super::error::StateError;
use crate::mutex::lock_anyway;

/// The memory that an entry of the cache takes beside its names and keys: its share of the map, and the
/// headers of its allocations.
const ENTRY_BYTES: usize = 384;

/// What the allocator adds to a short string.
const ALLOCATION_BYTES: usize = 24;

/// The permission that a request needs for its keys: to read or to write them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Read,
    Write,
}

/// A set of keys, as the sorted keys at which it begins and ends in turn. The set of `a..c`, `c..d` and all
/// keys from `x` on has the borders `a`, `d` and `x`.
#[derive(Debug, Default, PartialEq, Eq)]
struct KeySet {
    /// All borders, one after the other.
    bytes: Box<[u8]>,
    /// Where each border is in `bytes`.
    borders: Box<[Range<usize>]>,
}

impl KeySet {
    fn of(ranges: &[KeyRange]) -> Self {
        let mut spans: Vec<_> = ranges.iter().filter(|range| !range.is_empty()).map(span).collect();
        spans.sort_unstable_by_key(|(start, _)| *start);
        let mut merged: Vec<(&[u8], Option<Vec<u8>>)> = Vec::new();
        for (start, end) in spans {
            match merged.last_mut() {
                Some((_, None)) => break,
                Some((_, Some(last))) if end.as_ref().is_some_and(|end| *end <= *last) => {}
                Some((_, last)) if last.as_deref() >= Some(start) => *last = end,
                _ => merged.push((start, end)),
            }
        }
        let (mut bytes, mut borders) = (Vec::new(), Vec::new());
        for border in merged.iter().flat_map(|(start, end)| [Some(*start), end.as_deref()]).flatten() {
            borders.push(bytes.len()..bytes.len() + border.len());
            bytes.extend_from_slice(border);
        }
        Self { bytes: bytes.into(), borders: borders.into() }
    }

    /// If the set has `key`, returns the end up to which it also has all later keys.
    fn reach(&self, key: &[u8]) -> Option<End<'_>> {
        let passed = self.borders.partition_point(|border| self.bytes[border.clone()] <= *key);
        let end = self.borders.get(passed).map_or(End::Never, |end| End::Before(&self.bytes[end.clone()]));
        (passed % 2 == 1).then_some(end)
    }

    fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&*self.borders)
    }
}

/// Returns the first key of a range, and its exclusive end if it has one.
fn span(range: &KeyRange) -> (&[u8], Option<Vec<u8>>) {
    // A grant of all keys covers the empty key too. A request for that key is thus refused as invalid instead
    // of as forbidden.
    let start = if *range == KeyRange::all() { &[] } else { &range.key[..] };
    match range.bounds().1 {
        Bound::Included(key) => (start, Some([key, &[0]].concat())),
        Bound::Excluded(end) => (start, Some(end.to_vec())),
        Bound::Unbounded => (start, None),
    }
}

/// Where a run of granted keys ends. A later end is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum End<'k> {
    Before(&'k [u8]),
    Never,
}

/// The keys that some permissions allow to read, and those that they allow to write.
#[derive(Clone, Debug)]
pub(super) struct Granted {
    read: Arc<KeySet>,
    write: Arc<KeySet>,
}

impl Granted {
    pub(super) fn of(read: &[KeyRange], write: &[KeyRange]) -> Self {
        let readable = Arc::new(KeySet::of(read));
        let writable = if write == read { readable.clone() } else { Arc::new(KeySet::of(write)) };
        Self { read: readable, write: writable }
    }

    fn memory_bytes(&self) -> usize {
        let is_shared = Arc::ptr_eq(&self.read, &self.write);
        self.read.memory_bytes() + if is_shared { 0 } else { self.write.memory_bytes() }
    }
}

/// All that one user or client may do with keys, as of one [`AuthView`](super::auth::AuthView). Later changes
/// do not affect it, so keep it no longer than one check takes.
#[derive(Clone, Debug, Default)]
pub struct Grants {
    pub(super) parts: SmallVec<Granted, 2>,
    pub(super) is_read_only: bool,
}

impl Grants {
    /// Whether `access` is granted to all keys of `range`. Adjacent permissions may cover it together, also
    /// those of different roles. Of an empty range only the start must be covered, because a request for it
    /// reveals no other key.
    pub fn cover(&self, range: &KeyRange, access: Access) -> bool {
        let needed = match range.bounds().1 {
            Bound::Included(end) | Bound::Excluded(end) => End::Before(end),
            Bound::Unbounded => End::Never,
        };
        let mut from = &range.key[..];
        loop {
            match self.reach(from, access) {
                None => return false,
                Some(End::Before(end)) if End::Before(end) < needed => from = end,
                Some(_) => return true,
            }
        }
    }

    /// Whether `access` is granted to any key.
    pub fn cover_any(&self, access: Access) -> bool {
        self.sets(access).any(|set| !set.borders.is_empty())
    }

    /// If `access` to `key` is granted, returns an end up to which it is also granted to all later keys.
    pub(crate) fn reach(&self, key: &[u8], access: Access) -> Option<End<'_>> {
        self.sets(access).filter_map(|set| set.reach(key)).max()
    }

    fn sets(&self, access: Access) -> impl Iterator<Item = &KeySet> {
        self.parts.iter().filter_map(move |part| match access {
            Access::Read => Some(&*part.read),
            Access::Write => (!self.is_read_only).then_some(&*part.write),
        })
    }
}

/// What was decoded from one copy of the users, roles and clients. A full cache begins again, so that the
/// entries in use replace those that are not.
pub(super) struct GrantCache {
    max_bytes: usize,
    entries: Mutex<Entries>,
}

#[derive(Default)]
struct Entries {
    by_roles: BTreeMap<Box<[String]>, Granted>,
    users: BTreeMap<String, Arc<User>>,
    /// The permissions that each client has beside its roles, and what they grant.
    clients: BTreeMap<String, (Vec<Permission>, Granted)>,
    bytes: usize,
}

impl GrantCache {
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { max_bytes, entries: Mutex::default() }
    }

    /// Returns what `roles` grant together, and calls `decode` unless that is cached.
    pub(super) fn granted(
        &self,
        roles: &[String],
        decode: impl FnOnce() -> Result<Granted, StateError>,
    ) -> Result<Granted, StateError> {
        if let Some(known) = lock_anyway(&self.entries).by_roles.get(roles) {
            return Ok(known.clone());
        }
        let granted = decode()?;
        if let Some(mut entries) = self.charge(names_bytes(roles) + granted.memory_bytes()) {
            entries.by_roles.insert(roles.into(), granted.clone());
        }
        Ok(granted)
    }

    /// Returns what a client's own permissions grant, and calls `decode` unless that is cached. The
    /// permissions are compared too, because `client` may come from an earlier copy.
    pub(super) fn granted_to(&self, client: &Client, decode: impl FnOnce() -> Granted) -> Granted {
        if let Some((permissions, known)) = lock_anyway(&self.entries).clients.get(&client.name)
            && *permissions == client.permissions
        {
            return known.clone();
        }
        let granted = decode();
        let copy_bytes = |permission: &Permission| {
            size_of::<Permission>() + permission.key.len() + permission.range_end.len() + 2 * ALLOCATION_BYTES
        };
        let permissions_bytes: usize = client.permissions.iter().map(copy_bytes).sum();
        if let Some(mut entries) = self.charge(client.name.len() + permissions_bytes + granted.memory_bytes())
        {
            entries.clients.insert(client.name.clone(), (client.permissions.clone(), granted.clone()));
        }
        granted
    }

    /// Returns the user `name`, and calls `decode` unless that user is cached. A name without a user takes no
    /// memory, because any sender can make one up.
    pub(super) fn user(
        &self,
        name: &str,
        decode: impl FnOnce() -> Result<Option<User>, StateError>,
    ) -> Result<Option<Arc<User>>, StateError> {
        if let Some(known) = lock_anyway(&self.entries).users.get(name) {
            return Ok(Some(known.clone()));
        }
        let Some(mut user) = decode()? else { return Ok(None) };
        user.roles.shrink_to_fit();
        let user = Arc::new(user);
        if let Some(mut entries) =
            self.charge(2 * name.len() + user.password.len() + names_bytes(&user.roles))
        {
            entries.users.insert(name.to_owned(), user.clone());
        }
        Ok(Some(user))
    }

    /// Makes room for an entry whose content takes `content_bytes`. Returns `None` if it can never fit.
    fn charge(&self, content_bytes: usize) -> Option<MutexGuard<'_, Entries>> {
        let bytes = Some(ENTRY_BYTES + content_bytes).filter(|bytes| *bytes <= self.max_bytes)?;
        let mut entries = lock_anyway(&self.entries);
        if entries.bytes + bytes > self.max_bytes {
            *entries = Entries::default();
        }
        entries.bytes += bytes;
        Some(entries)
    }
}

fn names_bytes(names: &[String]) -> usize {
    size_of_val(names) + names.iter().map(|name| name.len() + ALLOCATION_BYTES).sum::<usize>()
}

#[cfg(test)]
mod tests;
