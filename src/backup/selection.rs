//! Describes which keys a command applies to: single keys, prefixes, other ranges, and patterns.

use aspen_model::KeyRange;
use bytes::Bytes;

/// Selects keys by exact name, by prefix, or by a pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    Key(Bytes),
    Prefix(Bytes),
    /// A pattern in which `*` matches any bytes, including `/`. If the pattern ends with `/`, it selects all
    /// keys that begin with a match. Otherwise, it must match the entire key.
    Pattern(Bytes),
}

impl Selector {
    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            Self::Key(own) => own == key,
            Self::Prefix(prefix) => key.starts_with(prefix),
            Self::Pattern(pattern) => matches(pattern, key),
        }
    }

    /// Whether this is an empty prefix, or a pattern with nothing but `*`. An unset shell variable can
    /// produce such a selector by accident, so that more keys are selected than the user meant.
    pub fn is_blank(&self) -> bool {
        match self {
            Self::Key(_) => false,
            Self::Prefix(prefix) => prefix.is_empty(),
            Self::Pattern(pattern) => pattern.iter().all(|byte| *byte == b'*'),
        }
    }

    /// Returns the key or the prefix that must be read to find all selected keys.
    pub fn range(&self) -> KeyRange {
        match self {
            Self::Key(key) => KeyRange::key(key),
            Self::Prefix(prefix) => KeyRange::prefix(prefix),
            Self::Pattern(pattern) => {
                let literal = pattern.iter().take_while(|byte| **byte != b'*').count();
                KeyRange::prefix(pattern.slice(..literal))
            }
        }
    }

    /// Whether this selector is a prefix, and `key` has one of its [`longer_names`].
    fn splits_name_of(&self, key: &[u8]) -> bool {
        matches!(self, Self::Prefix(prefix) if longer_names(prefix).iter().any(|range| range.contains(key)))
    }
}

/// Returns the ranges of the keys that continue the name in which `prefix` ends, as `shop-test` does for
/// `shop`. The key `shop` and the keys below `shop/` are not in them. A prefix that ends with punctuation
/// ends in no name.
pub fn longer_names(prefix: &[u8]) -> Vec<KeyRange> {
    if prefix.last().is_none_or(u8::is_ascii_punctuation) {
        return Vec::new();
    }
    let with = |next: u8| Bytes::from([prefix, &[next]].concat());
    vec![KeyRange::span(with(0), with(b'/')), KeyRange { key: with(b'/' + 1), ..KeyRange::prefix(prefix) }]
}

fn matches(pattern: &[u8], key: &[u8]) -> bool {
    let mut literals = pattern.split(|byte| *byte == b'*');
    let Some(mut rest) = literals.next().and_then(|first| key.strip_prefix(first)) else { return false };
    if !pattern.ends_with(b"/") {
        let Some(last) = literals.next_back() else { return rest.is_empty() };
        let Some(middle) = rest.strip_suffix(last) else { return false };
        rest = middle;
    }
    for literal in literals.filter(|literal| !literal.is_empty()) {
        let Some(start) = rest.windows(literal.len()).position(|part| part == literal) else { return false };
        rest = &rest[start + literal.len()..];
    }
    true
}

/// A set of keys: either all keys that match any of several selectors, or all keys in some ranges.
#[derive(Clone, Debug)]
pub struct Selection {
    pub(crate) selectors: Vec<Selector>,
    ranges: Vec<KeyRange>,
}

impl Selection {
    pub fn new(selectors: Vec<Selector>) -> Self {
        let mut ranges: Vec<_> = selectors.iter().map(Selector::range).collect();
        // Make the ranges disjoint by dropping each range that lies within an earlier one. That is enough,
        // because two prefixes overlap only if one contains the other.
        ranges.sort_by_key(|range| (range.key.clone(), range.is_key()));
        ranges.dedup_by(|later, earlier| earlier.contains(&later.key));
        Self { selectors, ranges }
    }

    /// Selects all keys of `ranges`, which are in ascending order and do not overlap. Returns `None` if there
    /// are none.
    pub fn of_ranges(ranges: Vec<KeyRange>) -> Option<Self> {
        (!ranges.is_empty()).then_some(Self { selectors: Vec::new(), ranges })
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.selectors[..] {
            [] => self.ranges.iter().any(|range| range.contains(key)),
            selectors => selectors.iter().any(|selector| selector.contains(key)),
        }
    }

    /// Returns ranges that contain all selected keys. They are in ascending order, and do not overlap.
    pub fn ranges(&self) -> &[KeyRange] {
        &self.ranges
    }

    /// Whether `key` is selected, but only by prefixes that end in the middle of one of its path segments. An
    /// example is the key `shop-test` with the prefix `shop`.
    pub(crate) fn is_neighbour(&self, key: &[u8]) -> bool {
        let mut matching = self.selectors.iter().filter(|selector| selector.contains(key)).peekable();
        matching.peek().is_some() && matching.all(|selector| selector.splits_name_of(key))
    }
}

impl From<KeyRange> for Selection {
    fn from(range: KeyRange) -> Self {
        Self { selectors: Vec::new(), ranges: vec![range] }
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn word(random: &mut StdRng) -> Bytes {
        (0..random.random_range(1..6)).map(|_| b"ab/*"[random.random_range(0..4_usize)]).collect()
    }

    fn matches_by_backtracking(pattern: &[u8], key: &[u8]) -> bool {
        match pattern {
            [] => key.is_empty(),
            [b'/'] => key.starts_with(b"/"),
            [b'*', rest @ ..] => (0..=key.len()).any(|skip| matches_by_backtracking(rest, &key[skip..])),
            [first, rest @ ..] => key.first() == Some(first) && matches_by_backtracking(rest, &key[1..]),
        }
    }

    #[test]
    fn longer_names_are_those_that_continue_the_last_name_of_a_prefix() {
        let mut random = StdRng::seed_from_u64(1);
        let mut word = |max_bytes: usize| -> Vec<u8> {
            let length = random.random_range(0..=max_bytes);
            (0..length).map(|_| b"\0./0a\xff"[random.random_range(0..6_usize)]).collect()
        };
        for _ in 0..20_000 {
            let (prefix, key) = (word(2), word(4));
            let expected = !matches!(prefix.last(), None | Some(b'.' | b'/'))
                && !matches!(key.strip_prefix(&prefix[..]), None | Some([] | [b'/', ..]));
            let is_found = longer_names(&prefix).iter().any(|range| range.contains(&key));
            assert_eq!(is_found, expected, "{key:?} for {prefix:?}");
        }
    }

    #[test]
    fn patterns_agree_with_a_model_and_each_selected_key_is_read_once() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let [key, single, prefix, pattern] = [(); 4].map(|()| word(&mut random));
            let expected =
                key == single || key.starts_with(&prefix) || matches_by_backtracking(&pattern, &key);
            let selection = Selection::new(vec![
                Selector::Key(single),
                Selector::Prefix(prefix),
                Selector::Pattern(pattern),
            ]);
            assert_eq!(selection.contains(&key), expected, "{key:?} in {selection:?}");
            let reads = selection.ranges.iter().filter(|range| range.contains(&key)).count();
            assert!(!expected || reads == 1, "{key:?} in {selection:?}");
        }
    }
}
