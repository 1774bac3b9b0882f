//! The name by which other members find a node's control actor.
//!
//! ractor has one registry for a process, and a session announces the control actors of all nodes in it. So
//! the name must tell two nodes apart that have the same ID, but belong to different clusters. A node's
//! server states that name when a session opens.

use aspen_model::NodeId;

/// In the name of a node server, this stands before the name of the node's control actor. It must stay
/// stable.
const SEPARATOR: char = '/';

/// The name of one node's control actor.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub struct ActorName(String);

impl ActorName {
    /// A name that no other start of any node has. `boot` is the random number of this start.
    pub fn new(node_id: NodeId, boot: u64) -> Self {
        Self(format!("control-{node_id}-{boot:016x}"))
    }

    /// Whether `name` has the form of [`Self::new`].
    pub(crate) fn is_of_a_node(name: &str) -> bool {
        name.strip_prefix("control-").and_then(|rest| rest.split_once('-')).is_some_and(|(id, boot)| {
            id.parse::<u64>().is_ok() && boot.len() == 16 && u64::from_str_radix(boot, 16).is_ok()
        })
    }

    /// Appends this name to the name of a node server.
    pub(crate) fn state_in(&self, server_name: &str) -> String {
        format!("{server_name}{SEPARATOR}{self}")
    }

    /// Reads the name from that of a peer's node server, which has the form `NAME@HOST`.
    pub(crate) fn stated_in(server_name: &str) -> Option<Self> {
        let (name, _host) = server_name.split_once('@')?;
        Some(Self(name.split_once(SEPARATOR)?.1.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_with_an_id_and_a_boot_passes_the_filter() {
        let name = ActorName::stated_in("node-2/control-2-00000000000000a5@node-2").unwrap();
        assert_eq!(name, ActorName::new(NodeId(2), 0xa5));
        assert!(ActorName::is_of_a_node(&name.to_string()));
        for other in ["control-2", "control-2-a5", "control-room-00000000000000a5"] {
            assert!(!ActorName::is_of_a_node(other), "{other}");
        }
    }
}
