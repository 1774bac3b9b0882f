//! The operator's calls, which are kept apart from those that a program needs.

mod access;
mod backup;
mod cluster;
mod nodes;
mod usage;
mod users;

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;

use crate::request::{Call, Deadline, Path, Repeat};
use crate::retry::Decodable;
use crate::{ClientError, Effect, KvClient, SLOW_ATTEMPT_TIMEOUT_MS};

/// The operator's calls: for members, tickets, peers, single nodes, clients, users and roles, the audit log,
/// backups and restores, load and space, and upgrades.
///
/// They use the connections, the credentials and the timeouts of the client, and most need the role `root`.
///
/// ```no_run
/// # async fn example(client: aspen_client::KvClient) -> Result<(), aspen_client::ClientError> {
/// let admin = client.admin();
/// admin.add_user("app", Some("a long password")).await?;
/// admin.grant_role("app", "readers").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Admin<'a> {
    client: &'a KvClient,
}

impl KvClient {
    /// Returns the operator's calls. This sends nothing.
    pub fn admin(&self) -> Admin<'_> {
        Admin { client: self }
    }
}

impl Admin<'_> {
    /// Builds a POST `Call`, without sending it, for a cluster change that waits for other nodes, such as a
    /// membership change. It has longer timeouts than a normal call.
    fn slow_call(self, path: impl Into<Path>, body: Bytes, repeat: Repeat) -> Call {
        let call =
            Call::new(Method::POST, path, body, repeat, Deadline::after(self.client.inner.slow_timeout));
        let attempt_timeout = Duration::from_millis(SLOW_ATTEMPT_TIMEOUT_MS);
        Call { attempt_timeout, effect: Effect::Change, probes_first: true, ..call }
    }

    async fn change<R: Decodable>(self, path: &'static str, body: Bytes) -> Result<R, ClientError> {
        self.client.send(self.slow_call(path, body, Repeat::Never)).await
    }
}
