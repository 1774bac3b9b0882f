//! Builds a target's client. The local node's settings decide the default address, which certificates the
//! client trusts, and whether it sends the node's token.
//!
//! # Invariants
//!
//! The node's token is used only for the node's own port or socket, or for servers whose certificates must
//! come from the cluster's derived CA. Only a holder of the cluster secret can run such a server. Without
//! TLS, each connection must also pass [`Target::listener_check`].

use std::io::{self, IsTerminal};
use std::path::PathBuf;

use aspen_access::cluster_secret::ClusterSecrets;
use aspen_client::listener_check::ListenerCheck;
use aspen_client::tls::{Connector, TlsFiles, read_certificates};
use aspen_client::token::{HttpToken, HttpTokenError};
use aspen_client::{Address, BuildError, KnownClusters, KvClient, environment};

use super::local_node::listener;
use crate::connection::Target;
use crate::connection::local_node::LocalNode;
use crate::connection::local_node::error::LocalNodeError;
use crate::failure::Failure;
use crate::host;

/// The number of bytes that one line of a PEM file encodes.
const PEM_LINE_BYTES: usize = 48;

impl Target {
    pub(crate) fn token(&self) -> Result<Option<HttpToken>, HttpTokenError> {
        match &self.token_file {
            _ if self.login.is_some() => Ok(None),
            Some(path) => Ok(Some(HttpToken::read(path)?)),
            None => Ok(self.node_token()),
        }
    }

    /// Builds a client with the target's own token.
    pub(crate) fn client(&self, known: Option<KnownClusters>) -> Result<KvClient, Failure> {
        Ok(self.client_with(self.token()?, known)?)
    }

    pub(crate) fn client_with(
        &self,
        token: Option<HttpToken>,
        known: Option<KnownClusters>,
    ) -> Result<KvClient, BuildError> {
        let mut addresses = self.addresses();
        // A token that the user did not give, such as the local node's, changes no address.
        if !self.has_credential() {
            addresses.iter_mut().for_each(Address::keep_scheme);
        }
        let mut builder = KvClient::builder().addresses(addresses).connector(self.connector()?);
        if self.context_name().is_some() {
            builder = builder.only_given_addresses();
        }
        // A hint to the leader would lead away from the local node, which forwards the request anyway.
        if let Some(check) = self.listener_check() {
            builder = builder.listener_check(check).only_given_addresses();
        }
        if let Some(known) = known {
            builder = builder.known_clusters(known);
        }
        if let Some(cluster_id) = self.pinned_cluster() {
            builder = builder.cluster_id(cluster_id);
        }
        if let Some(token) = token {
            builder = builder.token(token);
        }
        if let Some(login) = &self.login {
            builder = builder.login(login.clone());
        }
        // Without `--timeout`, the client fails early if it finds no node or no quorum.
        builder = match self.timeout {
            Some(timeout) => builder.timeout(timeout),
            None if io::stderr().is_terminal() => builder.impatient(),
            None => builder.impatient_without_quorum(),
        };
        builder.build()
    }

    pub(crate) fn tls_files(&self) -> TlsFiles {
        environment::tls_files(self.ca_cert.clone(), self.cert.clone(), self.cert_key.clone())
    }

    /// Returns the private socket of the host's node, if a host lends out the command and `--addr` is not
    /// given.
    fn private_socket(&self) -> Option<&'static Address> {
        host::node().map(|node| &node.socket).filter(|_| self.addr.is_empty())
    }

    /// Returns the node on this machine, if the command is directed at it. That is the case if `--addr` is
    /// not given, or has only that node's address. A host's node is not found by its port.
    fn local_node(&self) -> Option<LocalNode> {
        let node = LocalNode::find().unwrap_or_default();
        match &self.addr[..] {
            _ if host::is_lending() => None,
            [] => Some(node),
            [address] => Some(node).filter(|node| node.listens_at(address)),
            _ => None,
        }
    }

    /// Whether the command is directed at the node on this machine, and that node has TLS.
    pub(crate) fn is_for_local_node_with_tls(&self) -> bool {
        self.local_node().is_some_and(|node| node.has_tls())
    }

    /// Returns the addresses from `--addr`, or by default that of the local node.
    pub(crate) fn addresses(&self) -> Vec<Address> {
        if let Some(socket) = self.private_socket() {
            return vec![socket.clone()];
        }
        // Use `--addr` as given, but take the address from the local node's settings in two cases:
        //
        // - `--addr` is absent.
        // - `--addr` names the local node without `https://`, although that node uses TLS.
        let lacks_tls = |node: &LocalNode| self.addr.iter().all(|given| node.has_tls() && !given.has_tls());
        let Some(node) = self.local_node().filter(lacks_tls) else { return self.addr.clone() };
        match node.socket_instead_of_port() {
            Some(socket) if self.cert.is_none() => vec![socket],
            _ if !self.addr.is_empty() || node.auto_tls || node.certificate().is_some() => {
                vec![node.address()]
            }
            _ => vec![node.certified_address()],
        }
    }

    /// Returns the connector that opens connections to [`Self::addresses`].
    pub(crate) fn connector(&self) -> Result<Connector, BuildError> {
        if let Some(secrets) = self.trusted_secrets() {
            return Ok(Connector::trusting(&self.tls_files(), secrets.ca_certificates())?);
        }
        Ok(match self.pinned_certificate() {
            Some(certificate) => Connector::pinned(&self.tls_files(), &certificate)?,
            None => Connector::new(&self.tls_files(), &self.addresses())?,
        })
    }

    /// Returns the path of the local node's certificate, if the command is directed at that node. The client
    /// then accepts only this certificate. Returns `None` if the user gives both an `https://` address and
    /// `--ca-cert`, because the node is then verified against that CA.
    pub(crate) fn pinned_certificate(&self) -> Option<PathBuf> {
        self.local_node().filter(|_| !self.is_checked_by_given_ca())?.certificate()
    }

    fn is_checked_by_given_ca(&self) -> bool {
        self.ca_cert.is_some() && self.addr.iter().any(Address::has_tls)
    }

    /// Returns the local node's cluster secret, if the command trusts only the CA that follows from it.
    pub(crate) fn trusted_secrets(&self) -> Option<ClusterSecrets> {
        let node = LocalNode::find().ok().filter(|node| node.auto_tls && !self.is_checked_by_given_ca())?;
        let is_verified = self.addr.iter().all(Address::has_tls) || self.local_node().is_some();
        is_verified.then(|| node.secrets().ok())?
    }

    /// Returns the certificates of the derived CA or of `--ca-cert`, in PEM format.
    pub(crate) fn trusted_ca(&self) -> Result<Option<String>, BuildError> {
        if let Some(secrets) = self.trusted_secrets() {
            return Ok(Some(secrets.ca_pem()));
        }
        let Some(path) = &self.ca_cert else { return Ok(None) };
        // The file is not copied, because it may hold a private key too.
        let mut pem = String::new();
        for certificate in read_certificates(path)? {
            let lines: Vec<_> =
                certificate.chunks(PEM_LINE_BYTES).map(|line| data_encoding::BASE64.encode(line)).collect();
            pem.extend(["-----BEGIN CERTIFICATE-----\n", &lines.join("\n"), "\n-----END CERTIFICATE-----\n"]);
        }
        Ok(Some(pem))
    }

    /// Returns the local node's token, if this user can read it and it may be sent to [`Self::addresses`].
    pub(crate) fn node_token(&self) -> Option<HttpToken> {
        // The private socket needs no token.
        let node = LocalNode::find().ok().filter(|_| self.private_socket().is_none())?;
        // The token would override the user that a client certificate identifies. A unit that was given the
        // secret is meant to act as the node, and has its certificate only to pass `client_ca`.
        if self.cert.is_some() && !node.shares_secret_with_this_unit() {
            return None;
        }
        let is_own = |address: &Address| {
            node.listens_at(address) || node.socket_instead_of_port().as_ref() == Some(address)
        };
        let is_local = self.local_node().is_some() && self.addresses().iter().all(is_own);
        (is_local || self.trusted_secrets().is_some()).then(|| node.token().ok())?
    }

    /// Returns the check that connections need, if the command sends the local node's token without TLS.
    pub(crate) fn listener_check(&self) -> Option<ListenerCheck> {
        let is_found = self.token_file.is_none() && self.login.is_none() && self.node_token().is_some();
        (is_found && !self.addresses().iter().all(Address::has_tls)).then_some(listener::CHECK)
    }

    /// Returns the reason why a file of the local node is unusable, if the command relies on that file.
    pub(crate) fn local_problem(&self) -> Option<LocalNodeError> {
        let has_own_files = self.ca_cert.is_some()
            && (self.token_file.is_some() || self.login.is_some() || self.cert.is_some());
        match LocalNode::find() {
            Err(error) if self.addr.is_empty() => Some(error),
            _ if has_own_files => None,
            Err(error) => self.local_node().and(Some(error)),
            Ok(_) => self.local_node()?.problem(),
        }
    }
}
