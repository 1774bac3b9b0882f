//! Lets a node recognize a dial that is meant for another node, before it answers.
//!
//! iroh sends a dial to every address that the dialed node has had, and takes the first answer. If another
//! member now has one of those addresses, or the caller itself does, that answer fails the dial. So a dial
//! offers one more ALPN, which names the dialed key, and which no node accepts:
//!
//! ```text
//! "aspen/to/"  8a 88      the first two bytes of the dialed node's public key
//! ```
//!
//! Anyone on the path can read it, so it has too few bytes to identify a node.

use iroh::endpoint::Incoming;

const PREFIX: &[u8] = b"aspen/to/";

/// The start of a public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CalleeHint([u8; 2]);

impl CalleeHint {
    pub(crate) fn of(key: &[u8; 32]) -> Self {
        Self([key[0], key[1]])
    }

    pub(crate) fn to_alpn(self) -> Vec<u8> {
        [PREFIX, self.0.as_slice()].concat()
    }

    /// Returns the hint in the first packet of a dial, if it has one.
    pub(crate) fn read(incoming: &Incoming) -> Option<Self> {
        let mut alpns = incoming.decrypt()?.alpns()?.map_while(Result::ok);
        alpns.find_map(|alpn| Some(Self(alpn.strip_prefix(PREFIX)?.try_into().ok()?)))
    }
}
