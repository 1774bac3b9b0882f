//! The range of revisions that `aspen undo` reverts.

use std::fmt;
use std::str::FromStr;

use aspen_model::Revision;

use crate::history::Window;

/// A range of revisions, written `7` or `7..9`. Both ends are included, and neither is 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Revisions {
    pub(super) first: Revision,
    pub last: Revision,
}

impl Revisions {
    /// The revisions after `before`, up to and including `last`. Returns `None` if there are none.
    pub fn after(before: Revision, last: Revision) -> Option<Self> {
        (before < last).then(|| Self { first: before.next(), last })
    }

    /// The revision just before this range. An undo of the range restores keys to their state at that
    /// revision.
    pub fn before(self) -> Revision {
        Revision(self.first.0 - 1)
    }

    pub fn window(self) -> Window {
        Window { after: Some(self.before()), through: Some(self.last) }
    }

    /// Formats the range for a message, such as "revision 7".
    pub fn describe(self) -> String {
        format!("revision{} {self}", if self.first == self.last { "" } else { "s" })
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last } = self;
        if first == last { write!(f, "{first}") } else { write!(f, "{first}..{last}") }
    }
}

impl FromStr for Revisions {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (first, last) = text.split_once("..").unwrap_or((text, text));
        match [first, last].map(|number| number.parse().map(Revision)) {
            [Ok(first), Ok(last)] if first > last => Err("the earlier revision must come first"),
            [Ok(first), Ok(last)] if first.0 > 0 => Ok(Self { first, last }),
            _ => Err("it must be a revision such as 7, or a range such as 7..9; `aspen history` lists them"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_revision_or_a_closed_ascending_range_is_accepted() {
        for (text, shown) in [("1", "1"), ("7..7", "7"), ("7..19", "7..19")] {
            assert_eq!(text.parse::<Revisions>().unwrap().to_string(), shown);
        }
        for text in ["", "0", "0..3", "9..7", "7..", "..7", "7...9", "7-9", "1..2..3", "18446744073709551616"]
        {
            assert!(text.parse::<Revisions>().is_err(), "{text}");
        }
    }
}
