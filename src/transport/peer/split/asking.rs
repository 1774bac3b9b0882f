//! Asks other nodes for their statements in periodic rounds, and answers their requests. A statement lists
//! the runs of `aspen-node recover` that its sender knows of. It also has the sender's testimony: a report on
//! its log and on known rollbacks.
//!
//! # Invariants
//!
//! - The first round ends when all nodes have answered, or after [`ASK_TIMEOUT`].
//! - Nothing is sent while this node has a leader, all members are connected, and there is no new recovery or
//!   proof of a rollback.
//! - A busy node asks less often, unless it is starting or a starting node asks it (ADR 0064, rule 3).
//! - A testimony is used only if it comes from a member, or from a machine that is listed in the settings.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use aspen_membership::lineage::testimony::{Response, Stage};
use aspen_membership::recovery::notices::Notices;
use aspen_membership::recovery::watch::Event;
use aspen_model::clock::now_ms;
use aspen_model::{ClusterVersion, NodeId, NodeInfo, PublicKey};
use aspen_raft::consensus::observe;
use aspen_service::members::applicant::WAITS_TO_JOIN;
use futures::future::join_all;
use iroh::endpoint::{Connection, VarInt};
use iroh::{Endpoint, SecretKey};
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::statement::{STATEMENT_MAX_BYTES, Statement};
use super::watch::SplitWatch;
use crate::network::endpoint::reach::{Paths, Reach, Relay};
use crate::network::endpoint::{close_endpoint, netwatch};
use crate::network::outbound::Outbound;
use crate::peer::connection::hello::ASK_TIMEOUT;
use crate::peer::connection::idle_pause::idle_pause;
use crate::peer::connection::links::ConnectionClass;
use crate::ticket::node::{endpoint_addr, public_key};
use crate::wire::frame::{read_first_within, write_message};
use crate::wire::messages::{ALPN_RECOVERY, connect};

/// The time from the start of one round of asking the other nodes about recoveries and rollbacks to the start
/// of the next. It keeps these calls below the other nodes' rate limit for unknown callers. A round may start
/// later on a busy node, and sooner after `Guard::ask_now`.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);

/// Replaces `ROUND_INTERVAL` on a node that is still waiting to join its cluster. It is longer, because the
/// members rate-limit such a node as an unknown caller. The rounds of asking about recoveries must leave
/// enough of that limit for the node to apply for a node ID.
const OUTSIDE_ROUND_INTERVAL: Duration = Duration::from_secs(4);

/// Pause before an unreachable member is dialed again. Only the first round of queries after startup retries,
/// because the network may still be coming up. Later rounds dial only once, because each dial costs a
/// handshake if another node has taken the member's address.
const REDIAL_PAUSE: Duration = Duration::from_millis(400);

impl SplitWatch {
    /// Exchanges statements about recoveries and rollbacks with other nodes, in endless rounds. A round
    /// normally asks only the members that are not connected. It asks all known members at startup, while
    /// there is no leader, and after this node's decision on a recovery has changed.
    pub(super) async fn keep_asking(&self) {
        let guard = self.inputs.dialer.guard();
        let replica = &self.inputs.replica;
        let mut sent = None;
        loop {
            let is_outside = replica.findings.first_of(WAITS_TO_JOIN).is_some();
            let interval = if is_outside { OUTSIDE_ROUND_INTERVAL } else { ROUND_INTERVAL };
            let (began, round, members) = (Instant::now(), self.lock().round(), self.members());
            let asks_all = sent.replace(round.clone()).as_ref() != Some(&round) || !replica.has_leader();
            let is_due = |key: &PublicKey| asks_all || guard.is_untold(key) || !self.is_connected(key);
            let due =
                members.iter().filter(|(key, _)| is_due(key)).map(|(_, node_id)| self.ask_member(*node_id));
            let listed_count = if guard.asks_listed() { (self.inputs.listed)(&members).len() } else { 0 };
            // Without a leader, lengthen the pause while this node is busy. On a slow node, the handshakes of
            // these rounds could otherwise prevent an election.
            let idle = (!replica.has_leader())
                .then(|| AbortOnDropHandle::new(tokio::spawn(idle_pause(ROUND_INTERVAL))));
            let listed = (0..listed_count).map(|number| self.ask_listed(&members, number));
            timeout(ASK_TIMEOUT, Box::pin(async { tokio::join!(join_all(due), join_all(listed)) }))
                .await
                .ok();
            guard.has_asked().await;
            self.step(Event::Asked(&round));
            let pause = async {
                sleep_until((began + interval).into()).await;
                // Only a node that has finished starting extends its pause when it is busy. A starting node
                // needs fresh answers to decide which candidate to vote for, and answers expire.
                let Some(idle) = idle.filter(|_| guard.stage() == Stage::Member) else { return };
                tokio::select! {
                    _ = idle => {}
                    () = self.asked_by_starting_node.notified() => {}
                }
            };
            tokio::select! {
                () = pause => {}
                () = guard.is_to_ask() => {}
            }
        }
    }

    async fn ask_member(&self, node_id: NodeId) {
        let dialer = &self.inputs.dialer;
        // Fall back to the address in Raft's membership, because the address book may not have that
        // membership yet.
        let logged = || {
            observe::with_metrics(&self.inputs.raft, |it| it.membership_config.get_node(&node_id).cloned())
        };
        while let Some(info) = dialer.book().to_dial(node_id).map(|peer| peer.info).or_else(logged) {
            let key = info.public_key;
            let has_testified = self.ask(info).await;
            if has_testified == Some(true) {
                return;
            }
            // The member sent no usable report on its log. It may have no log, may not know this node, or may
            // be too old. The hello of an ordinary connection finds the cause, and records it for the
            // operator.
            let greeted = dialer.connection(node_id, ConnectionClass::Control).await;
            if has_testified.is_some()
                || dialer.guard().stage() != Stage::Asking
                || self.is_connected(&key)
                || greeted.is_err_and(|error| !error.is_lost())
            {
                return;
            }
            sleep(REDIAL_PAUSE).await;
        }
    }

    /// Exchanges statements (reports of recoveries and rollbacks) with one machine that is listed in the
    /// settings but is not in `members`. `number` is its index among such machines. In the first round of
    /// queries after startup, this retries until the machine is reached. Otherwise a DNS failure during boot
    /// would end that round early.
    async fn ask_listed(&self, members: &BTreeMap<PublicKey, NodeId>, number: usize) {
        while let Some(search) = (self.inputs.listed)(members).into_iter().nth(number) {
            let is_reached = match search.await {
                Some(found) => {
                    join_all(found.into_iter().map(|it| self.ask(it))).await.iter().all(Option::is_some)
                }
                None => false,
            };
            if is_reached || self.inputs.dialer.guard().stage() != Stage::Asking {
                return;
            }
            sleep(REDIAL_PAUSE).await;
        }
    }

    /// Exchanges statements (reports of recoveries and rollbacks) with the node `callee`. If the answer
    /// describes the callee's log, passes that description to the rollback guard. Returns whether the answer
    /// had such a description and came from a build that is new enough, or `None` if the node was not
    /// reached.
    async fn ask(&self, callee: NodeInfo) -> Option<bool> {
        let dialer = &self.inputs.dialer;
        let key = callee.public_key;
        let addr = endpoint_addr(&dialer.endpoint.dialable(&callee))?;
        let connection = dialer.endpoint.gate.connect(addr, ALPN_RECOVERY).await.ok()?;
        let Some(notices) = self.notices() else { return Some(false) };
        let statement = Statement::new(notices, dialer.guard().introduce(None).await);
        let began = Instant::now();
        let Some(answer) = self.exchange(&connection, &statement).await else { return Some(false) };
        let Some(other) = answer.introduction() else { return Some(false) };
        // Pass the answer to the rollback guard only to inform it. Its decision to accept or refuse the node
        // is dropped, because that applies only to hellos.
        drop(dialer.guard().meet(dialer.caller(key, began), other).await);
        Some(other.process.supports >= ClusterVersion::REQUIRED_OF_PEERS)
    }

    /// If a run of `aspen-node recover` on this node has removed members, repeatedly sends them this node's
    /// statement about the recovery. It dials from a new endpoint with a temporary key pair, and stores that
    /// endpoint in `temporary`. The endpoint uses no relay, because a member that can reach a relay can call
    /// this node itself.
    pub(super) async fn call_lost(&self, temporary: &mut Option<Endpoint>) {
        let lost = || -> Vec<NodeInfo> {
            self.lock()
                .record()
                .lost()
                .map(|peer| NodeInfo { relay_url: None, ..peer.info.clone() })
                .collect()
        };
        let Reach { bind_addr, paths, .. } = self.inputs.dialer.endpoint.reach;
        if lost().is_empty() || paths == Paths::Relay {
            return;
        }
        let reach = Reach {
            bind_addr: SocketAddr::new(bind_addr.ip(), 0),
            relay: Relay::Disabled,
            paths,
            pass: None,
        };
        let key = SecretKey::from_bytes(&rand::random());
        let bound = Box::pin(async {
            let builder = reach.builder(key, &Outbound::without_relays())?;
            netwatch::bind(builder).await.map_err(|error| error.to_string())
        });
        let endpoint = match bound.await {
            Ok(endpoint) => &*temporary.insert(endpoint),
            Err(error) => {
                tracing::warn!(
                    "cannot open a UDP port to call the lost members, so they stop only if they reach this node: {error}"
                );
                return;
            }
        };
        while !lost().is_empty() {
            let calls =
                lost().into_iter().map(|info| timeout(ASK_TIMEOUT, Box::pin(self.notify(endpoint, info))));
            tokio::join!(join_all(calls), sleep(ROUND_INTERVAL));
        }
        close_endpoint(endpoint).await;
    }

    async fn notify(&self, from: &Endpoint, lost: NodeInfo) -> Option<Statement> {
        let connection = connect(from, endpoint_addr(&lost)?, ALPN_RECOVERY).await.ok()?;
        let key = self.inputs.dialer.endpoint.iroh.secret_key();
        self.exchange(&connection, &Statement::signed(self.notices()?, key, public_key(&from.id()))).await
    }

    async fn exchange(&self, connection: &Connection, statement: &Statement) -> Option<Statement> {
        let (mut send, mut recv) = connection.open_bi().await.ok()?;
        write_message(&mut send, statement).await.ok()?;
        let answer: Option<Statement> = read_first_within(&mut recv, STATEMENT_MAX_BYTES).await.ok();
        connection.close(VarInt::from_u32(0), b"done");
        self.take_notices(public_key(&connection.remote_id()), answer.as_ref()?);
        answer
    }

    /// Reads a caller's statement (its report of recoveries and rollbacks), and answers with this node's
    /// statement. Returns whether the caller was answered. Only a current member, a past member, or a machine
    /// that is listed in the settings gets an answer.
    ///
    /// `began` must be a time before the handshake, because the caller may create its statement before the
    /// handshake ends on this side.
    pub(crate) async fn serve(&self, connection: &Connection, began: Instant) -> bool {
        let exchange = async {
            let (mut send, mut recv) = connection.accept_bi().await.ok()?;
            let statement: Statement = read_first_within(&mut recv, STATEMENT_MAX_BYTES).await.ok()?;
            let author = self.take_notices(public_key(&connection.remote_id()), &statement)?;
            let response = self.respond(author, began, &statement).await?;
            let answer =
                Statement::new(self.notices()?, self.inputs.dialer.guard().introduce(Some(response)).await);
            write_message(&mut send, &answer).await.ok()?;
            Some(connection.closed().await)
        };
        let is_known = matches!(timeout(ASK_TIMEOUT, Box::pin(exchange)).await, Ok(Some(_)));
        connection.close(VarInt::from_u32(0), b"done");
        is_known
    }

    /// Returns this node's response to the `statement` of the caller `author`. If the caller is a member or
    /// is listed in the settings, the rollback guard examines the caller's description of its log, and
    /// supplies the response. Other known callers get an empty response. Returns `None` for an unknown
    /// caller, which gets no answer.
    async fn respond(&self, author: PublicKey, began: Instant, statement: &Statement) -> Option<Response> {
        let dialer = &self.inputs.dialer;
        let book = self.inputs.dialer.book();
        let is_trusted = book.admitted(&author).is_some()
            || book.is_listed(&author)
            || self.members().contains_key(&author);
        match statement.introduction() {
            Some(other) if is_trusted => {
                let is_starting = |stage: Stage| stage != Stage::Member && !stage.is_excluded();
                if other.testimony.as_ref().is_some_and(|testimony| is_starting(testimony.stage)) {
                    self.asked_by_starting_node.notify_one();
                }
                Some(dialer.guard().meet(dialer.caller(author, began), other).await.1)
            }
            _ => {
                let is_lost = self.lock().record().lost().any(|peer| peer.info.public_key == author);
                (is_trusted || is_lost || book.was_member(&author)).then(Response::default)
            }
        }
    }

    fn notices(&self) -> Option<Notices> {
        let cluster_id = self.inputs.dialer.endpoint.metadata.cluster_id()?;
        // A node without a log reports nothing about recoveries. Its cluster ID is unreliable, because it
        // adopts the ID of any cluster that calls it.
        let has_log = observe::with_metrics(&self.inputs.raft, observe::is_initialized);
        has_log.then(|| Notices::of(self.lock().record(), cluster_id, now_ms()))
    }

    /// Acts on the recoveries that a statement reports, and returns the key of the statement's author.
    fn take_notices(&self, remote: PublicKey, statement: &Statement) -> Option<PublicKey> {
        let author = statement.author(remote)?;
        let own = self.inputs.dialer.endpoint.metadata.cluster_id()?;
        self.step(Event::Stated(author, &statement.notices, own));
        Some(author)
    }
}
