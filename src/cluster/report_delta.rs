//! Encodes a report as edits to an earlier one, which is called the base. This saves traffic, because members
//! poll each other's reports, in which few numbers change.
//!
//! The JSON is split into chunks at its commas. Against the base `{"a":1,"b":2}`, the report `{"a":1,"b":35}`
//! is the edit `[1,4,"35}"]`: chunk 1 keeps its first four bytes, and continues with that text. A node has
//! one base for all callers, and sends it to each caller that lacks it.
//!
//! # Invariants
//! The caller gets the exact text of a report that was made for its call. No lost or concurrent call can
//! change that.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde::{Deserialize, Serialize};

/// If a report differs from the base report by more edits than this, it is sent in full and becomes the new
/// base. For comparison, client writes change about ten numbers in a report.
const EDITS_MAX_COUNT: usize = 24;

/// Maximum number of reports that are encoded as edits to one base report. The next report becomes the new
/// base. Otherwise a value that changed once would be sent as an edit forever.
const BASE_USES_MAX_COUNT: u32 = 256;

/// The earlier report to which edits apply. It is sent between nodes, so its JSON must stay stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Base {
    /// Identifies this base. It is a hash of `text`, which only the sender computes.
    pub id: u64,
    text: String,
}

/// One edit to a comma-separated chunk of the base report: the chunk's index, the number of its leading bytes
/// that stay, and the text that replaces the rest.
type Edit = (u32, u32, String);

/// A node's status report, encoded as edits to an earlier report (the base). The base is included only if the
/// receiver lacks it. The edits are sorted by position. This type is sent between nodes, so its JSON must
/// stay stable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delta(Option<Base>, Vec<Edit>);

impl Delta {
    /// Rebuilds the report's JSON by applying the edits to `base`, the earlier report whose ID the caller
    /// sent. If this delta includes a new base report, that is first stored in `base`.
    ///
    /// Returns `None` if there is no base, or if the edits do not fit it.
    pub(crate) fn apply(self, base: &mut Option<Base>) -> Option<String> {
        *base = self.0.or(base.take());
        let mut edits = self.1.into_iter().peekable();
        let mut text = String::new();
        for (index, chunk) in (0..).zip(base.as_ref()?.text.split(',')) {
            match edits.next_if(|(at, ..)| *at == index) {
                Some((_, kept, end)) => text.extend([chunk.get(..usize::try_from(kept).ok()?)?, &end, ","]),
                None => text.extend([chunk, ","]),
            }
        }
        text.pop();
        edits.next().is_none().then_some(text)
    }
}

/// Encodes this node's status reports as edits to one earlier report, the base. The same base is used for all
/// members that ask.
#[derive(Default)]
pub(crate) struct Encoder {
    base: Base,
    use_count: u32,
}

impl Encoder {
    /// Encodes the report `text` as edits to the current base report, or makes `text` the new base. The
    /// result includes the base unless its ID is `known`, the ID of the base that the caller already has.
    pub fn encode(&mut self, text: String, known: Option<u64>) -> Delta {
        self.use_count += 1;
        let edits = edits(&self.base.text, &text)
            .filter(|edits| edits.len() <= EDITS_MAX_COUNT && self.use_count <= BASE_USES_MAX_COUNT);
        if edits.is_none() {
            let id = BuildHasherDefault::<DefaultHasher>::new().hash_one(&text);
            *self = Self { base: Base { id, text }, use_count: 0 };
        }
        Delta((known != Some(self.base.id)).then(|| self.base.clone()), edits.unwrap_or_default())
    }
}

/// Returns the edits that turn `base` into `text`, or `None` if the two have different numbers of
/// comma-separated chunks.
fn edits(base: &str, text: &str) -> Option<Vec<Edit>> {
    let mut old_chunks = base.split(',');
    let mut edits = Vec::new();
    for (index, new) in (0..).zip(text.split(',')) {
        let old = old_chunks.next()?;
        if old != new {
            let common = old.chars().zip(new.chars()).take_while(|(old, new)| old == new);
            let kept: usize = common.map(|(same, _)| same.len_utf8()).sum();
            edits.push((index, u32::try_from(kept).ok()?, new[kept..].to_owned()));
        }
    }
    old_chunks.next().is_none().then_some(edits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_with_the_base_gets_only_the_changes_until_the_base_is_old() {
        let (mut encoder, mut base) = (Encoder::default(), None);
        encoder.encode(r#"{"a":1,"b":2}"#.to_owned(), None).apply(&mut base).unwrap();
        let mut next = || encoder.encode(r#"{"a":1,"b":35}"#.to_owned(), base.as_ref().map(|base| base.id));
        for _ in 0..BASE_USES_MAX_COUNT {
            assert_eq!(serde_json::to_string(&next()).unwrap(), r#"[null,[[1,4,"35}"]]]"#);
        }
        assert!(matches!(next(), Delta(Some(_), edits) if edits.is_empty()));
    }

    #[test]
    fn a_report_arrives_unchanged_whichever_answer_was_lost() {
        let (many, others) = ("a,".repeat(40), "b,".repeat(40));
        let texts = ["", ",", "a", "a,b", "ab,", "a,bé", "a,bè", "a,b,c", &many, &others];
        for (first, lost) in texts.iter().flat_map(|first| texts.map(|lost| (*first, lost))) {
            for last in texts {
                let (mut encoder, mut base) = (Encoder::default(), None);
                assert_eq!(encoder.encode(first.to_owned(), None).apply(&mut base).unwrap(), first);
                let known = base.as_ref().map(|base| base.id);
                encoder.encode(lost.to_owned(), known);
                assert_eq!(encoder.encode(last.to_owned(), known).apply(&mut base).unwrap(), last);
            }
        }
    }

    #[test]
    fn edits_that_do_not_fit_the_base_are_refused() {
        assert_eq!(Delta(None, Vec::new()).apply(&mut None), None);
        for (index, kept) in [(2, 0), (0, 2), (1, 1)] {
            let mut base = Some(Base { id: 1, text: "a,é".to_owned() });
            assert_eq!(Delta(None, vec![(index, kept, String::new())]).apply(&mut base), None);
        }
    }
}
