//! Tickets: strings that users copy to tell a node or a client how to reach a cluster.

pub(crate) mod client;
pub mod join;
pub mod node;
mod saved;

/// Whether `text` starts with the prefix of a client, join or node ticket. It tolerates the ways in which
/// people save tickets: wrapped over lines, quoted, in upper case, or below a comment.
pub fn is_ticket(text: &str) -> bool {
    saved::is_kind::<client::ClientTicket>(text)
        || saved::is_kind::<join::JoinTicket>(text)
        || saved::is_kind::<node::NodeTicket>(text)
}
