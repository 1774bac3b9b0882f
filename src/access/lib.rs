//! Decides which tokens and public keys this node accepts: those in its settings, and those in the cluster's
//! replicated client list.
//!
//! # Invariants
//! A node that started with a token requires one until it exits. Reloading the settings cannot turn that
//! requirement off.

pub mod cluster_secret;
pub mod connection_limit;
pub mod declared;
pub mod listener;
pub mod log_throttle;
pub mod needed;
pub mod notify_socket;
pub mod open_files;
pub mod peer_uid;
mod system;
mod tcp_socket;
pub mod tunneled;
pub mod unix_socket;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use aspen_client::token::HttpToken;
use aspen_model::clock::now_ms;
use aspen_model::{Client, PublicKey, SecretHash};
use aspen_store::mutex::lock;
use aspen_store::state::StateReader;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use sha2::{Digest, Sha256};

use self::declared::Declared;

/// The prefix of every client token, which distinguishes it from a user's token. Must stay stable.
pub const CLIENT_TOKEN_PREFIX: &str = "aspentoken";

/// The credentials that a node's settings list: node tokens, clients' public keys, and users with their
/// roles.
#[derive(Clone, Debug, Default)]
pub struct Configured {
    /// The node's own token, and a second one while the token is being rotated.
    pub tokens: Vec<HttpToken>,
    /// The clients that the setting `client_keys` admits by their public keys.
    pub clients: Vec<Arc<Client>>,
    /// The users and roles that the node must create in the cluster.
    pub declared: Arc<Declared>,
    /// The setting `open_to_local_users`. A reload does not change it.
    pub is_open_to_local_users: bool,
}

/// Looks up the tokens and public keys that this node accepts from clients. Clones share the same list.
#[derive(Clone, Default, derive_more::Debug)]
#[debug("AccessList")]
pub struct AccessList(Arc<Inner>);

#[derive(Default)]
struct Inner {
    needs_token: bool,
    is_open_to_local_users: bool,
    /// A copy of the setting `auth_enabled`, so that an anonymous request takes no lock.
    needs_auth: AtomicBool,
    configured: Mutex<Configured>,
    reload_count: AtomicU64,
    /// The latest `Declared` settings that this node has confirmed: all their users, roles and grants exist
    /// in the cluster. Set by `note_ensured`.
    ensured: Mutex<Weak<Declared>>,
    reader: OnceLock<StateReader>,
    /// A cache of the cluster's client list, with the auth revision (the version of users, roles and clients)
    /// at which it was read.
    replicated: Mutex<(u64, Arc<[Arc<Client>]>)>,
}

/// The error for a reload that would add the node's first token or remove its last one.
#[derive(Debug, thiserror::Error)]
#[error("turning the HTTP token on or off requires a restart")]
pub struct TokenSwitched;

impl AccessList {
    /// Creates a list that accepts the tokens and public keys in `configured`.
    pub fn new(configured: Configured) -> Self {
        let needs_token = !configured.tokens.is_empty();
        let needs_auth = configured.declared.enables_auth.into();
        Self(Arc::new(Inner {
            needs_token,
            needs_auth,
            is_open_to_local_users: configured.is_open_to_local_users,
            configured: Mutex::new(configured),
            ..Inner::default()
        }))
    }

    /// From now on, also admits the clients that are stored in the replicated state of `reader`.
    pub fn follow(&self, reader: StateReader) {
        // A second call is ignored, because its reader would read the same state.
        self.0.reader.set(reader).ok();
    }

    /// Replaces the tokens, public keys and users that came from the settings with `new`. Returns a
    /// description of each added or removed token and client, such as "removed a node token". The
    /// descriptions contain no secrets.
    pub fn reload(&self, new: Configured) -> Result<Vec<String>, TokenSwitched> {
        if new.tokens.is_empty() == self.0.needs_token {
            return Err(TokenSwitched);
        }
        let mut old = lock(&self.0.configured);
        let removed = old.without(&new).map(|what| format!("removed {what}"));
        let changes = removed.chain(new.without(&old).map(|what| format!("added {what}"))).collect();
        self.0.needs_auth.store(new.declared.enables_auth, Ordering::Relaxed);
        *old = new;
        self.0.reload_count.fetch_add(1, Ordering::Release);
        Ok(changes)
    }

    /// How often the settings have been reloaded. A lookup that follows this call sees at least that many
    /// reloads, so its result stays valid until the count or the auth revision changes.
    pub fn reload_count(&self) -> u64 {
        self.0.reload_count.load(Ordering::Acquire)
    }

    /// Returns the cluster's time in milliseconds since 1970, or the local time until `follow` is called.
    /// Tokens and tickets expire by this time.
    pub fn now_ms(&self) -> u64 {
        self.0.reader.get().map_or_else(now_ms, |reader| reader.clock().now_ms())
    }

    /// Whether the node has a token of its own.
    pub fn needs_token(&self) -> bool {
        self.0.needs_token
    }

    /// Whether every Unix user of this machine may use the keys that need no credential.
    pub fn is_open_to_local_users(&self) -> bool {
        self.0.is_open_to_local_users
    }

    /// Whether the setting `auth_enabled` is on. The cluster may not have turned authentication on yet.
    pub fn needs_auth(&self) -> bool {
        self.0.needs_auth.load(Ordering::Relaxed)
    }

    /// Whether the setting `auth_enabled` is on, but the cluster has not turned authentication on yet.
    pub fn awaits_auth(&self) -> bool {
        self.needs_auth() && !self.0.reader.get().is_some_and(|reader| reader.auth_mark().is_enabled)
    }

    /// Whether the settings declare users, roles or grants that this node has not yet confirmed to exist in
    /// the cluster.
    pub fn awaits_users(&self) -> bool {
        let declared = self.declared();
        !declared.is_empty() && !lock(&self.0.ensured).ptr_eq(&Arc::downgrade(&declared))
    }

    /// Records that all users, roles and grants of `declared` exist in the cluster.
    pub fn note_ensured(&self, declared: &Arc<Declared>) {
        *lock(&self.0.ensured) = Arc::downgrade(declared);
    }

    /// Returns the users and roles that this node's settings declare. Each reload creates a new `Arc`, so
    /// callers can detect a reload by comparing pointers.
    pub fn declared(&self) -> Arc<Declared> {
        lock(&self.0.configured).declared.clone()
    }

    /// Returns the node's own token, or the first of its two tokens during a rotation. The token must not be
    /// logged or sent.
    pub fn node_token(&self) -> Option<String> {
        let header = lock(&self.0.configured).tokens.first()?.header();
        header.strip_prefix("Bearer ").map(str::to_owned)
    }

    /// Returns 16 bits of a hash of each node token, by which members compare their tokens. They must stay
    /// stable.
    pub fn token_fingerprints(&self) -> Vec<u16> {
        let configured = lock(&self.0.configured);
        let hashes = configured.tokens.iter().map(|token| Sha256::digest(token.header()));
        hashes.map(|hash| u16::from_be_bytes([hash[0], hash[1]])).collect()
    }

    pub fn is_node_token(&self, sent: &[u8]) -> bool {
        lock(&self.0.configured).tokens.iter().any(|token| token.matches(sent))
    }

    pub fn client_with_token(&self, sent: &[u8]) -> Option<Arc<Client>> {
        // Only hashes are compared, so the time of the comparison reveals nothing about a token.
        let hash = token_hash(sent);
        self.replicated().iter().find(|client| client.token_hash == hash).cloned()
    }

    /// Returns the client that has this public key. Searches the node's settings first, then the cluster's
    /// client list.
    pub fn client_with_key(&self, key: &PublicKey) -> Option<Arc<Client>> {
        let find =
            |clients: &[Arc<Client>]| clients.iter().find(|client| *client.public_key == key.0).cloned();
        let configured = find(&lock(&self.0.configured).clients);
        configured.or_else(|| find(&self.replicated()))
    }

    pub fn client_with_ticket(&self, hash: &SecretHash) -> Option<Arc<Client>> {
        self.replicated().iter().find(|client| *client.ticket_hash == hash.0).cloned()
    }

    /// Returns the hashes of all unexpired client tickets (one-time invitations). Tickets that were already
    /// used are included, so that their holders can get an error that says what happened.
    pub fn unexpired_tickets(&self) -> Vec<SecretHash> {
        let clients = self.replicated();
        let now_ms = self.now_ms();
        let invited = clients.iter().filter(|client| now_ms < client.ticket_expires_at_ms);
        invited.filter_map(|client| client.ticket_hash[..].try_into().ok().map(SecretHash)).collect()
    }

    /// Returns the clients that this node's settings list, without those in the cluster's replicated list.
    pub fn configured(&self) -> Vec<Arc<Client>> {
        lock(&self.0.configured).clients.clone()
    }

    /// Returns the cluster's clients, as of the newest applied state. If the state cannot be read, the list
    /// is empty, so all of these clients are refused.
    pub fn replicated(&self) -> Arc<[Arc<Client>]> {
        let Some(reader) = self.0.reader.get() else { return Arc::default() };
        let mut known = lock(&self.0.replicated);
        // Read the auth revision before the clients. The store publishes a revision only after it has written
        // the rows, so the clients that are cached below are at least as new as this revision.
        let revision = reader.auth_mark().revision;
        if known.0 != revision {
            let clients = reader.auth().clients();
            let clients = clients.inspect_err(|error| {
                tracing::error!("cannot read the list of clients, so all of them are refused: {error}");
            });
            *known = (revision, clients.unwrap_or_default().into_iter().map(Arc::new).collect());
        }
        known.1.clone()
    }
}

impl Configured {
    /// Describes each token and client that is in `self` but not in `other`, without revealing secrets.
    fn without(&self, other: &Self) -> impl Iterator<Item = String> {
        let tokens = self.tokens.iter().filter(|token| !other.tokens.contains(token));
        let clients = self.clients.iter().filter(|client| !other.clients.contains(client));
        tokens
            .map(|_| "a node token".to_owned())
            .chain(clients.map(|client| format!("client {}", client.name)))
    }
}

/// Generates a random client token, and returns it with the hash that the cluster stores.
pub fn generate_client_token() -> (String, Bytes) {
    let token = format!("{CLIENT_TOKEN_PREFIX}{}", HEXLOWER.encode(&rand::random::<[u8; 32]>()));
    let hash = token_hash(token.as_bytes());
    (token, hash)
}

/// Returns the hash that the cluster stores for `token`, or `None` if it is not in the format of
/// [`generate_client_token`].
pub fn hash_client_token(token: &str) -> Option<Bytes> {
    let random = HEXLOWER.decode(token.strip_prefix(CLIENT_TOKEN_PREFIX)?.as_bytes()).ok()?;
    (random.len() == 32).then(|| token_hash(token.as_bytes()))
}

pub fn looks_like_client_token(sent: &[u8]) -> bool {
    sent.starts_with(CLIENT_TOKEN_PREFIX.as_bytes())
}

fn token_hash(token: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&Sha256::digest(token))
}
