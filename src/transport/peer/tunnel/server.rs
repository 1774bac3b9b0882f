//! A node's end of a client tunnel: admits clients, and passes their streams to the node's client API.
//!
//! # Invariants
//!
//! - No stream of a client is served before the client's public key is admitted. A caller with an unknown key
//!   causes no write to the store, unless it has a valid ticket.
//! - A client key has at most one connection to a node.
//! - If a client is revoked or otherwise changed, its connection is closed within `REPORT_INTERVAL_MS` after
//!   this node has applied the change.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use aspen_access::tunneled::Tunneled;
use aspen_model::auth_change::Change;
use aspen_model::request::Op;
use aspen_model::{AuthChange, AuthError, Client, ClientRedemption, KvError, PublicKey, Request};
use aspen_raft::backend::KeyValueStore;
use aspen_service::Services;
use iroh::endpoint::{Connection, SendStream, VarInt};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::{HELLO_MAX_BYTES, Hello, NOT_NOW, REPORT_INTERVAL_MS, Report};
use crate::WIRE_CONNECT_TIMEOUT_MS;
use crate::network::endpoint::observed::observe;
use crate::peer::connection::dialer::Dialer;
use crate::ticket::join::JoinSecret;
use crate::ticket::node::public_key;
use crate::wire::frame::{read_first_within, write_message};
use crate::wire::messages::REFUSED;
use crate::wire::phrases::{OTHER_CLUSTER_REASON, RECOVERED};

/// The most members that a node lists in its status report to a tunnel client. The number is limited, because
/// the client may dial all of them when its current member fails.
const MEMBERS_MAX_COUNT: usize = 16;

/// The parts of a node that tunnels use.
#[derive(Clone)]
pub struct Tunnels {
    /// The node's services, used to redeem client tickets and to check whether there is a leader.
    pub service: Services,
    /// Passes each tunneled connection to the server of the client port.
    pub connections: mpsc::Sender<Tunneled>,
    /// Cancelled when the client port takes no more connections.
    pub stopping: CancellationToken,
}

/// A client whose hello was accepted.
pub(crate) struct Admitted {
    client: Arc<Client>,
    listen: SocketAddr,
    reports: SendStream,
}

/// Why the node closes a client's tunnel connection.
enum End {
    /// The cluster does not admit the client's public key.
    Refused(AuthError),
    /// The client may try again, here or at another member.
    NotNow(String),
}

impl From<KvError> for End {
    fn from(error: KvError) -> Self {
        match error {
            KvError::Auth(refused) => Self::Refused(refused),
            other => Self::NotNow(other.to_string()),
        }
    }
}

impl End {
    fn close(&self, connection: &Connection) {
        match self {
            Self::Refused(error) => connection.close(VarInt::from_u32(REFUSED), error.to_string().as_bytes()),
            Self::NotNow(reason) => connection.close(VarInt::from_u32(NOT_NOW), reason.as_bytes()),
        }
    }
}

/// Admits clients, and carries their streams to the client port.
pub(crate) struct TunnelServer {
    pub(crate) dialer: Dialer,
}

impl TunnelServer {
    /// Reads a client's hello, and closes the connection unless the client is admitted.
    pub(crate) async fn admit_client(&self, connection: &Connection, tunnels: &Tunnels) -> Option<Admitted> {
        let limit = Duration::from_millis(WIRE_CONNECT_TIMEOUT_MS);
        let end = match tokio::time::timeout(limit, self.read_client_hello(connection, tunnels)).await {
            Ok(Ok(admitted)) => return Some(admitted),
            Ok(Err(end)) => end,
            Err(_) => {
                End::NotNow("the key could not be checked in time; the node may have no quorum".to_owned())
            }
        };
        metrics::counter!("aspen_transport_rejected_total").increment(1);
        let key = public_key(&connection.remote_id());
        if let End::Refused(error) = &end
            && self.dialer.endpoint.rejection_log.should_log(key)
        {
            tracing::warn!(%key, "rejected a client: {error}");
        }
        end.close(connection);
        None
    }

    async fn read_client_hello(&self, connection: &Connection, tunnels: &Tunnels) -> Result<Admitted, End> {
        let (reports, mut recv) =
            connection.accept_bi().await.map_err(|error| End::NotNow(error.to_string()))?;
        let hello = read_first_within(&mut recv, HELLO_MAX_BYTES).await;
        let Hello { cluster_id, secret, listen } = hello.map_err(|error| End::NotNow(error.to_string()))?;
        let own = self.dialer.endpoint.metadata.cluster_id();
        if let Some(asked) = cluster_id.filter(|asked| Some(*asked) != own) {
            let is_recovered = own.is_some_and(|own| own.is_related_to(asked));
            return Err(End::NotNow(if is_recovered { RECOVERED } else { OTHER_CLUSTER_REASON }.to_owned()));
        }
        let key = public_key(&connection.remote_id());
        if self.dialer.endpoint.book.admitted(&key).is_some() {
            return Err(End::NotNow("the key is that of a node, and a client needs its own".to_owned()));
        }
        let client = match self.dialer.endpoint.access.client_with_key(&key) {
            Some(client) => client,
            None => self.admit_new_key(key, secret, &tunnels.service).await?,
        };
        // If this key already has a connection, close both the old and the new one, and let the client dial
        // again. Otherwise iroh would keep sending to the old connection's address.
        if !self.dialer.links.connections_of(key).is_empty() {
            let reason = "another connection with this key was opened";
            self.dialer.links.close_all_of(key, reason.as_bytes());
            return Err(End::NotNow("an older connection with this key was still open".to_owned()));
        }
        self.dialer.links.note(connection);
        Ok(Admitted { client, listen, reports })
    }

    /// Admits a client whose key this node does not know yet. Looks the key up in the cluster's newest state,
    /// and redeems the client's ticket if the key is not there.
    async fn admit_new_key(
        &self,
        key: PublicKey,
        secret: Option<JoinSecret>,
        service: &Services,
    ) -> Result<Arc<Client>, KvError> {
        let access = &self.dialer.endpoint.access;
        service.leader_reads.refresh().await?;
        let invited = secret.and_then(|secret| access.client_with_ticket(&secret.hash()));
        if let Some(invited) = invited.filter(|invited| *invited.public_key != key.0) {
            invited.ensure_open_ticket(access.now_ms())?;
            let redemption = ClientRedemption {
                ticket_hash: invited.ticket_hash.clone(),
                public_key: key.0.to_vec().into(),
            };
            let redeemed = service.kv.write(
                Request::new(Op::Auth(AuthChange::new(Change::RedeemClientTicket(redemption)))).into(),
            );
            let (user, detail) = (format!("client {}", invited.name), format!("key {}", key.short()));
            service.audit.audited(&user, "client use-ticket", &detail, redeemed).await?;
            service.leader_reads.refresh().await?;
        }
        Ok(access.client_with_key(&key).ok_or(AuthError::NotAdmitted)?)
    }

    /// Serves an admitted client until its connection ends. Passes each of its streams to the client port,
    /// and sends it periodic status reports. Closes the connection if the client is revoked or changed.
    pub(crate) async fn serve_tunnel(&self, connection: &Connection, admitted: Admitted, tunnels: &Tunnels) {
        let (Admitted { client, listen, reports }, key) = (admitted, public_key(&connection.remote_id()));
        let accept = async {
            while let Ok((send, recv)) = connection.accept_bi().await {
                // If the client port has stopped, this send fails and drops the stream, which ends the stream
                // for the client.
                tunnels
                    .connections
                    .send(Tunneled { halves: (Box::new(recv), Box::new(send)), key, listen })
                    .await
                    .ok();
            }
        };
        let report = tunnels.stopping.run_until_cancelled(self.report(connection, reports, &tunnels.service));
        metrics::gauge!("aspen_tunnels").increment(1);
        tokio::select! {
            _ = futures::future::join(accept, report) => {}
            end = self.change_of(&client, key) => end.close(connection),
        }
        metrics::gauge!("aspen_tunnels").decrement(1);
    }

    /// Sends periodic status reports to the client on the stream `reports`, until a write fails. The client
    /// takes the end of that stream as a signal to switch to another member.
    async fn report(&self, connection: &Connection, mut reports: SendStream, service: &Services) {
        // Give the reports priority over the tunneled data, so that a busy tunnel does not look dead to the
        // client.
        reports.set_priority(1).ok();
        let mut reported = None;
        loop {
            let cluster = self
                .dialer
                .endpoint
                .metadata
                .cluster_id()
                .map(|id| (id, self.dialer.endpoint.some_members(MEMBERS_MAX_COUNT)));
            let report = Report {
                // A tunnel leaves a member that reports no leader.
                has_leader: service.replica.has_leader() && service.replica.standing().answers_all(),
                cluster: cluster.clone().filter(|_| cluster != reported),
                observed: observe(connection).map(|(addr, _)| addr),
            };
            if write_message(&mut reports, &report).await.is_err() {
                return;
            }
            reported = cluster;
            tokio::time::sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await;
        }
    }

    async fn change_of(&self, client: &Client, key: PublicKey) -> End {
        loop {
            match self.dialer.endpoint.access.client_with_key(&key) {
                None => return End::Refused(AuthError::NotAdmitted),
                Some(now) if *now != *client => {
                    return End::NotNow("the client's permissions were changed".to_owned());
                }
                Some(_) => tokio::time::sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await,
            }
        }
    }
}
