//! The acknowledged writes of a run in which disks are rolled back.
//!
//! ```text
//! each acknowledged write has a revision of its own, above all that were acknowledged before it began
//! in the end, each member returns all acknowledged writes
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aspen_model::{KeyRange, Request};
use bytes::Bytes;
use madsim::rand::random;
use madsim::time::sleep;

use super::POLL_INTERVAL;
use super::server::Server;
use crate::chance;
use crate::cluster::Cluster;
use crate::network::{ClientReply, ClientRequest};
use crate::world::{Violation, lock};

const NAME: &str = "rollbacks: no acknowledged write is lost";

const PREFIX: &str = "ledger/";

/// Time for one request. It is short, so that a write reaches a wrong leader soon after its election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// See the module. Clones share it.
#[derive(Clone)]
pub(super) struct Ledger {
    cluster: Cluster,
    /// The key that each revision has written.
    acknowledged: Arc<Mutex<BTreeMap<i64, Bytes>>>,
}

impl Ledger {
    pub fn new(cluster: &Cluster) -> Self {
        Self { cluster: cluster.clone(), acknowledged: Arc::default() }
    }

    /// Returns once a host has acknowledged this many writes.
    pub async fn write(&self, server: &Server, count: u64) {
        for _ in 0..count {
            while !self.try_write(server).await {
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Writes through a host until it is dropped.
    pub async fn keep_writing(self, server: Arc<Server>) {
        loop {
            sleep(chance::millis(100, 1_200)).await;
            self.try_write(&server).await;
        }
    }

    async fn try_write(&self, server: &Server) -> bool {
        let key = Bytes::from(format!("{PREFIX}{:016x}", random::<u64>()));
        let before = lock(&self.acknowledged).last_key_value().map_or(0, |(revision, _)| *revision);
        let request = ClientRequest::Write(Request::put(&key, Bytes::new()));
        let answer =
            self.cluster.network().ask_machine(server.machine.address(), &request, REQUEST_TIMEOUT).await;
        let Ok(ClientReply::Written(Ok(reply))) = answer else { return false };
        let is_taken = lock(&self.acknowledged).insert(reply.revision, key).is_some();
        if is_taken || reply.revision <= before {
            let what = format!("{} has acknowledged a write in another history", server.name());
            let (expected, found) = (format!("a new revision above {before}"), reply.revision.to_string());
            self.cluster.world().broken(Violation::new(NAME, what, expected, found));
        }
        true
    }

    /// Whether a host's own state has any of the writes.
    pub fn is_held_by(&self, server: &Server) -> bool {
        let read =
            server.machine.running().and_then(|it| it.reader.read(&KeyRange::prefix(PREFIX).into()).ok());
        let acknowledged = lock(&self.acknowledged);
        read.is_some_and(|(_, range)| {
            range.kvs.iter().any(|kv| acknowledged.values().any(|key| *key == kv.key))
        })
    }

    /// Reads all writes through each member.
    pub async fn check(&self) -> Result<(), Violation> {
        let request = ClientRequest::Read(KeyRange::prefix(PREFIX).into());
        for node in self.cluster.members() {
            let mut missing = lock(&self.acknowledged).clone();
            let reply = loop {
                match self.cluster.network().ask(node, &request, REQUEST_TIMEOUT).await {
                    Ok(ClientReply::Read(Ok(reply))) => break reply,
                    _ => sleep(POLL_INTERVAL).await,
                }
            };
            missing.retain(|_, key| !reply.range.kvs.iter().any(|kv| kv.key == *key));
            if !missing.is_empty() {
                let found = format!("not those of the revisions {:?}", missing.keys());
                return Err(Violation::new(NAME, format!("node {node} lacks writes"), "all of them", found));
            }
        }
        Ok(())
    }
}
