//! [`KvClientBuilder`], which collects the settings of a client.

use std::io;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use aspen_model::json::HealthForm;
use aspen_model::{ClusterId, limits};
use tokio::io::DuplexStream;

use crate::address::Targets;
use crate::cluster_pin::PinnedCluster;
use crate::in_process::{EmbeddedNode, MemberConnector, OwnHealth};
use crate::listener_check::ListenerCheck;
use crate::request::{ABSENT_TIMEOUT_MS, Http, RetryBudget};
use crate::session_pool::SessionPool;
use crate::tls::{Connector, TlsFiles};
use crate::token::HttpToken;
use crate::{
    Address, AnyConnector, BuildError, Inner, KnownClusters, KvClient, Login, Revocations,
    SLOW_ATTEMPT_TIMEOUT_MS,
};

/// Default timeout for a read or a write, including retries.
pub(crate) const TIMEOUT_MS: u64 = 20_000;

/// Default timeout, including retries, for an operation that waits for other nodes, such as adding a learner.
const SLOW_TIMEOUT_MS: u64 = 45_000;

const _: () = assert!(ABSENT_TIMEOUT_MS < TIMEOUT_MS);
const _: () = assert!(limits::CLIENT_ATTEMPT_TIMEOUT_MS * 2 < TIMEOUT_MS);
const _: () = assert!(SLOW_ATTEMPT_TIMEOUT_MS < SLOW_TIMEOUT_MS);

/// The settings of a [`KvClient`].
#[derive(Clone, Debug, Default)]
pub struct KvClientBuilder {
    pub(crate) addresses: Vec<Address>,
    pub(crate) only_given_addresses: bool,
    pub(crate) embedded: Vec<EmbeddedNode>,
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) known_clusters: Option<KnownClusters>,
    pub(crate) token: Option<HttpToken>,
    pub(crate) login: Option<Login>,
    pub(crate) tls: TlsFiles,
    pub(crate) connector: Option<Connector>,
    pub(crate) listener_check: Option<ListenerCheck>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) retry_budget: Option<RetryBudget>,
}

// The connector contains trait objects, so the builder would not be `UnwindSafe` or `RefUnwindSafe`
// automatically. Implementing both is safe: the builder only stores the connector, so a panic cannot leave
// the connector half changed.
impl UnwindSafe for KvClientBuilder {}
impl RefUnwindSafe for KvClientBuilder {}

impl KvClientBuilder {
    /// Adds a member's address. The client starts with the address that was added first.
    pub fn address(mut self, address: Address) -> Self {
        self.addresses.push(address);
        self
    }

    /// Adds the addresses of several members.
    pub fn addresses(mut self, addresses: impl IntoIterator<Item = Address>) -> Self {
        self.addresses.extend(addresses);
        self
    }

    /// Adds a member that runs inside this process. `open` opens a connection to it.
    #[doc(hidden)]
    pub fn in_process<F>(mut self, open: impl Fn() -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<DuplexStream>> + Send + 'static,
    {
        let address = Address::of_embedded_node(self.embedded.len() + 1);
        self.embedded.push(EmbeddedNode::new(address.clone(), open));
        self.address(address)
    }

    /// Follows no hint to a leader at another address than the given ones, because the credentials are those
    /// of a context.
    #[doc(hidden)]
    pub fn only_given_addresses(mut self) -> Self {
        self.only_given_addresses = true;
        self
    }

    /// Restricts the client to the cluster with this ID, so that it skips nodes of any other cluster. By
    /// default, the client is restricted to the cluster that answers first.
    pub fn cluster_id(mut self, cluster_id: ClusterId) -> Self {
        self.cluster_id = Some(cluster_id);
        self
    }

    /// Uses `known` to remember which cluster answers at the client's addresses, so that the program's next
    /// run accepts only the same cluster. An ID given to [`KvClientBuilder::cluster_id`] replaces the saved
    /// ID once that cluster answers.
    pub fn known_clusters(mut self, known: KnownClusters) -> Self {
        self.known_clusters = Some(known);
        self
    }

    /// Sends this bearer token with requests. If the client logs in as a user, the login's token is sent
    /// instead.
    pub fn token(mut self, token: HttpToken) -> Self {
        self.token = Some(token);
        self
    }

    /// Logs in as a user before the first request, and again whenever the login has expired.
    pub fn login(mut self, login: Login) -> Self {
        self.login = Some(login);
        self
    }

    /// Sets the TLS certificate and key files, which are used for addresses that begin with `https://`.
    ///
    /// If the client has a token, a login or a certificate, an address without a scheme uses TLS too, unless
    /// it is a loopback address and the files name no CA. The client never falls back to plain HTTP.
    pub fn tls(mut self, files: TlsFiles) -> Self {
        self.tls = files;
        self
    }

    /// Opens connections with this connector, instead of one made from the files of [`KvClientBuilder::tls`].
    ///
    /// The client cannot see a connector's CA, so a loopback address uses TLS only if it begins with
    /// `https://`.
    pub fn connector(mut self, connector: Connector) -> Self {
        self.connector = Some(connector);
        self
    }

    /// Checks who listens at the other end of each connection without TLS, before anything is sent on it.
    #[doc(hidden)]
    pub fn listener_check(mut self, check: ListenerCheck) -> Self {
        self.listener_check = Some(check);
        self
    }

    /// Sets the timeout of a request, including its retries. It does not limit the wait for a lock or for a
    /// watched key to change.
    ///
    /// A timeout that is set here also holds while no member accepts connections, so a program can start
    /// before its cluster. By default, a request fails after 20 s, or after 5 s if no member accepts
    /// connections. It always fails after 5 s if the TLS handshake fails at every address. `Duration::MAX`
    /// means no timeout.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Makes calls fail before their timeout if no address accepts connections, or if the nodes that answer
    /// have no quorum. This suits interactive use, where a quick error is more useful than a long wait.
    pub fn impatient(mut self) -> Self {
        self.retry_budget = Some(RetryBudget::INTERACTIVE);
        self
    }

    /// Makes calls fail before their timeout if the cluster has no quorum, like
    /// [`KvClientBuilder::impatient`]. But if no address accepts connections, calls keep trying for five
    /// seconds, because a node may be starting.
    pub fn impatient_without_quorum(mut self) -> Self {
        self.retry_budget = Some(RetryBudget::FOR_SCRIPTS);
        self
    }

    /// Builds the client. Nothing is sent yet.
    ///
    /// # Errors
    /// [`BuildError`].
    pub fn build(mut self) -> Result<KvClient, BuildError> {
        let has_credential = self.token.is_some() || self.login.is_some() || self.tls.identity.is_some();
        if has_credential {
            let ca = self.tls.authorities.as_deref();
            self.addresses.iter_mut().for_each(|address| address.protect_credential(ca));
        }
        let cluster = PinnedCluster::new(self.cluster_id, self.known_clusters, &self.addresses)?;
        let connector = self.connector.map_or_else(|| Connector::new(&self.tls, &self.addresses), Ok)?;
        let sockets = AnyConnector { tcp: connector, listener_check: self.listener_check };
        let connector = MemberConnector { sockets, embedded: self.embedded.into() };
        let targets = Targets::new(self.addresses).ok_or(BuildError::NoAddress)?;
        let targets = if self.only_given_addresses { targets.only_given() } else { targets };
        let default_budget = self.timeout.map_or(RetryBudget::FOR_PROGRAMS, |_| RetryBudget::UNLIMITED);
        let retry_budget = self.retry_budget.unwrap_or(default_budget);
        let timeout = |default_ms| self.timeout.unwrap_or(Duration::from_millis(default_ms));
        let inner = Inner {
            timeout: timeout(TIMEOUT_MS),
            slow_timeout: timeout(SLOW_TIMEOUT_MS),
            http: Arc::new(Http::new(targets, self.token, self.login, cluster, retry_budget, connector)),
            sessions: SessionPool::new(),
            revocations: Revocations::default(),
            own_health: None,
            seen: AtomicU64::new(0),
        };
        Ok(KvClient { inner: Arc::new(inner) })
    }
}

impl KvClient {
    /// The client of an embedded node's handle. `open` opens a connection to the node, and `health` answers
    /// for it while it takes none.
    #[doc(hidden)]
    pub fn of_own_node<F>(
        open: impl Fn() -> F + Send + Sync + 'static,
        health: impl Fn() -> Option<HealthForm> + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = io::Result<DuplexStream>> + Send + 'static,
    {
        let mut builder = Self::builder().address(Address::of_own_node());
        builder.embedded.push(EmbeddedNode::new(Address::of_own_node(), open));
        let mut client = builder.build().expect("the client has an address, and reads no file");
        let inner = Arc::get_mut(&mut client.inner).expect("the client has no clone yet");
        inner.own_health = Some(OwnHealth(Arc::new(health)));
        client
    }
}
