//! Tracks the sessions of a `ractor_cluster` node server, and which peer each session leads to.
//!
//! Each stream gets a unique label when it is attached to the node server, and the label identifies the
//! stream's session. So a session's peer is the node that the transport authenticated, whatever name the
//! other end claims. A session without such a label is killed before it is authenticated.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use aspen_model::NodeId;
use aspen_store::mutex::lock;
use ractor::ActorCell;
use ractor_cluster::NodeEventSubscription;
use ractor_cluster::node::NodeServerSessionInformation;
use tokio::sync::watch;

use super::actor_name::ActorName;

/// A session's current state: opening, ready or ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Opening,
    /// The session can be used: the two nodes have exchanged their lists of actors.
    Ready,
    Ended,
}

/// All sessions of a node server. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct Sessions(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    /// The number of labels issued so far. No label is used twice.
    labels: u64,
    by_label: HashMap<String, Entry>,
}

struct Entry {
    peer: NodeId,
    /// The name of the peer's control actor, once the peer has stated it.
    control: Option<ActorName>,
    stage: watch::Sender<Stage>,
    /// The actor that runs the session. It is `None` until the node server reports that it has opened the
    /// session.
    actor: Option<ActorCell>,
}

/// A handle to a `ractor_cluster` session with another node. Dropping the handle ends the session.
pub struct Session {
    sessions: Sessions,
    pub(crate) label: String,
    stage: watch::Receiver<Stage>,
}

impl Sessions {
    /// Adds a table entry with a unique label for a new session with `peer`, and returns the session's
    /// handle. Call this before attaching the session's stream to the node server.
    pub(crate) fn announce(&self, peer: NodeId) -> Session {
        let mut table = lock(&self.0);
        table.labels += 1;
        let label = format!("node {peer}, session {}", table.labels);
        let (stage, stage_seen) = watch::channel(Stage::Opening);
        table.by_label.insert(label.clone(), Entry { peer, control: None, stage, actor: None });
        Session { sessions: self.clone(), label, stage: stage_seen }
    }

    /// Ends the sessions with a node, and waits until the node server has forgotten them.
    pub(crate) async fn end_all_with(&self, peer: NodeId) {
        let stages: Vec<_> = {
            let mut table = lock(&self.0);
            // Remove the entries of this peer's sessions that the node server has not opened yet. When such a
            // session opens, it has no entry, and so is killed.
            table.by_label.retain(|_, entry| entry.peer != peer || entry.actor.is_some());
            let older = table.by_label.values().filter(|entry| entry.peer == peer);
            older.map(Entry::stop).collect()
        };
        for mut stage in stages {
            stage.wait_for(|stage| *stage == Stage::Ended).await.ok();
        }
    }

    /// Returns the actor that runs the ready session with `peer`, if there is such a session, and the name of
    /// the peer's control actor.
    pub(crate) fn with(&self, peer: NodeId) -> Option<(ActorCell, Option<ActorName>)> {
        let table = lock(&self.0);
        let is_ready = |entry: &&Entry| entry.peer == peer && *entry.stage.borrow() == Stage::Ready;
        let ready = table.by_label.values().filter(is_ready);
        let actors = ready.filter_map(|entry| Some((entry.actor.clone()?, entry.control.clone())));
        actors.max_by_key(|(session, _)| session.get_id())
    }
}

impl Entry {
    fn stop(&self) -> watch::Receiver<Stage> {
        if let Some(actor) = &self.actor {
            actor.stop(None);
        }
        self.stage.subscribe()
    }
}

impl Session {
    /// Waits until the session can be used. Returns false if it ends before that.
    pub(crate) async fn ready(&mut self) -> bool {
        let stage = self.stage.wait_for(|stage| *stage != Stage::Opening).await;
        stage.is_ok_and(|stage| *stage == Stage::Ready)
    }

    /// Waits until the session has ended.
    pub async fn ended(&mut self) {
        // Ignore an error. The wait fails only if the session was removed from the session table, which also
        // means that it has ended.
        self.stage.wait_for(|stage| *stage == Stage::Ended).await.ok();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        let mut table = lock(&self.sessions.0);
        match table.by_label.get(&self.label).and_then(|entry| entry.actor.as_ref()) {
            // Only stop the actor here. The session's table entry is removed later, when the node server
            // reports that the session has ended.
            Some(actor) => actor.stop(None),
            None => drop(table.by_label.remove(&self.label)),
        }
    }
}

/// Receives the node server's session events, and updates the `Sessions` table. The node server drops this
/// value when it stops, which marks all sessions as ended.
pub(crate) struct Subscription {
    pub sessions: Sessions,
}

impl Subscription {
    /// Applies `update` to the table entry of `session`. If the session has no entry, it did not come from a
    /// registered stream, and is killed.
    fn update(&self, session: &NodeServerSessionInformation, update: impl FnOnce(&mut Entry)) {
        match lock(&self.sessions.0).by_label.get_mut(&session.peer_addr) {
            Some(entry) => update(entry),
            None => {
                // Use `kill`, because `stop` would let the session finish the message that it is handling.
                session.actor.kill();
                tracing::debug!(peer = %session.peer_addr, "killed an actor session that was not attached");
            }
        }
    }
}

impl NodeEventSubscription for Subscription {
    fn node_session_opened(&self, session: NodeServerSessionInformation) {
        self.update(&session, |entry| entry.actor = Some(session.actor.get_cell()));
    }

    fn node_session_authenticated(&self, session: NodeServerSessionInformation) {
        let stated = session.peer_name.as_ref().and_then(|server| ActorName::stated_in(&server.name));
        self.update(&session, |entry| entry.control = stated);
    }

    fn node_session_ready(&self, session: NodeServerSessionInformation) {
        self.update(&session, |entry| {
            entry.stage.send_replace(Stage::Ready);
        });
    }

    fn node_session_disconnected(&self, session: NodeServerSessionInformation) {
        if let Some(entry) = lock(&self.sessions.0).by_label.remove(&session.peer_addr) {
            entry.stage.send_replace(Stage::Ended);
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        for (_, entry) in lock(&self.sessions.0).by_label.drain() {
            entry.stage.send_replace(Stage::Ended);
        }
    }
}
