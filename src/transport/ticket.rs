//! Tickets: the texts by which nodes and clients find a cluster.

pub(crate) mod client;
pub mod join;
pub mod node;
mod saved;

/// Whether `text` begins like a ticket of any kind. The ticket may be wrapped, quoted, in upper case or below a comment, as
/// people save it.
pub fn is_ticket(text: &str) -> bool {
    saved::is_kind::<client::ClientTicket>(text)
        || saved::is_kind::<join::JoinTicket>(text)
        || saved::is_kind::<node::NodeTicket>(text)
}
