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

    /// Whether this selector is a prefix that ends in the middle of a path segment of `key`. For example, the
    /// prefix `shop` does so for the key `shop-test`.
    fn splits_name_of(&self, key: &[u8]) -> bool {
        let Self::Prefix(prefix) = self else { return false };
        prefix.last().is_some_and(|last| !last.is_ascii_punctuation())
            && key.get(prefix.len()).is_some_and(|next| *next != b'/')
    }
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

/// A set of keys: either all keys that match any of several selectors, or all keys in one range.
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
