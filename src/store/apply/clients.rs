//! Adds and revokes the cluster's registered clients, changes their tokens and permissions, and redeems their
//! tickets. A ticket is a secret with which a client registers its public key. Redeeming it stores that key
//! in the client's record.

use aspen_model::{
    AuthError, AuthNoun, AuthReply, CLIENTS_MAX_COUNT, Client, ClientRedemption, KvError, ROOT,
};
use prost::Message;

use super::auth::refused;
use super::{Applier, Failure};
use crate::mvcc::auth::{self, all_clients, client_key};
use crate::mvcc::logged::{RightsChange, TokenRotation};
use crate::mvcc::table::Table;

impl Applier<'_> {
    pub(super) fn add_client(&mut self, client: &Client) -> Result<(), Failure> {
        let clients = all_clients(self.tables)?;
        if clients.iter().any(|known| known.name == client.name) {
            return Err(refused(AuthError::Exists { what: AuthNoun::Client, name: client.name.clone() }));
        }
        if clients.len() >= CLIENTS_MAX_COUNT {
            return Err(refused(AuthError::TooManyClients));
        }
        ensure_key_is_free(&clients, &client.public_key)?;
        for role in client.roles.iter().filter(|role| *role != ROOT) {
            self.role(role)?;
        }
        self.put_client(client);
        Ok(())
    }

    pub(super) fn revoke_client(&mut self, name: &str) -> Result<(), Failure> {
        if self.tables.get(Table::Auth, &client_key(name))?.is_none() {
            return Err(refused(AuthError::NotFound { what: AuthNoun::Client, name: name.to_owned() }));
        }
        self.tables.remove(Table::Auth, &client_key(name));
        Ok(())
    }

    /// Replaces a client's token. The auth revision rises, so writes with the old token that are still in
    /// flight are refused. If the client has that token already, nothing changes.
    pub(super) fn rotate_token(&mut self, rotation: &TokenRotation) -> Result<AuthReply, Failure> {
        let TokenRotation { name, token_hash } = rotation;
        let clients = all_clients(self.tables)?;
        let client = clients.iter().find(|client| client.name == *name);
        let client = client
            .ok_or_else(|| refused(AuthError::NotFound { what: AuthNoun::Client, name: name.clone() }))?;
        if client.token_hash == *token_hash {
            return Ok(AuthReply {});
        }
        if client.token_hash.is_empty() {
            let reason =
                format!("client '{name}' has a key or a ticket, and no token; revoke it and add it again");
            return Err(KvError::BadRequest { reason }.into());
        }
        if clients.iter().any(|other| other.token_hash == *token_hash) {
            let reason = "another client has that token; generate a new one".to_owned();
            return Err(KvError::BadRequest { reason }.into());
        }
        self.put_client(&Client { token_hash: token_hash.clone(), ..client.clone() });
        self.head.auth.revision += 1;
        Ok(AuthReply {})
    }

    /// Changes a client's permissions. The auth revision rises, so its open watches are checked again, and so
    /// are its writes that are still in flight.
    pub(super) fn change_rights(&mut self, change: &RightsChange) -> Result<AuthReply, Failure> {
        let name = &change.name;
        let client = auth::client(self.tables, name)?
            .ok_or_else(|| refused(AuthError::NotFound { what: AuthNoun::Client, name: name.clone() }))?;
        for role in change.added.roles.iter().filter(|role| *role != ROOT) {
            self.role(role)?;
        }
        let changed = with_change(client.clone(), change)?;
        if changed != client {
            self.put_client(&changed);
            self.head.auth.revision += 1;
        }
        Ok(AuthReply {})
    }

    /// Redeems a client's ticket, which binds the client to the redeeming public key. The same key may redeem
    /// the ticket again, because a client asks several members at once.
    pub(super) fn redeem_client_ticket(
        &mut self,
        redemption: &ClientRedemption,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let clients = all_clients(self.tables)?;
        let client = clients.iter().find(|client| client.ticket_hash == redemption.ticket_hash);
        let client = client.ok_or_else(|| refused(AuthError::NotAdmitted))?;
        if client.public_key != redemption.public_key {
            client.ensure_open_ticket(now_ms).map_err(refused)?;
            ensure_key_is_free(&clients, &redemption.public_key)?;
            self.put_client(&Client { public_key: redemption.public_key.clone(), ..client.clone() });
        }
        Ok(())
    }

    /// Removes a deleted role from every registered client, so that a later role with the same name grants
    /// them nothing.
    pub(super) fn take_role_from_clients(&mut self, role: &String) -> Result<(), Failure> {
        for mut client in all_clients(self.tables)?.into_iter().filter(|client| client.roles.contains(role)) {
            client.roles.retain(|granted| granted != role);
            self.put_client(&client);
        }
        Ok(())
    }

    fn put_client(&mut self, client: &Client) {
        self.put_auth(&client_key(&client.name), &client.encode_to_vec());
    }
}

/// Returns `client` as it is after `change`. It fails if the client lacks something that it is to lose,
/// because the sender has then probably mistyped it, and the client would keep the access that was to end.
fn with_change(mut client: Client, change: &RightsChange) -> Result<Client, KvError> {
    let RightsChange { name, removed, added } = change;
    let lacking_role = removed.roles.iter().find(|role| !client.roles.contains(role));
    let lacking_keys =
        removed.permissions.iter().find(|it| client.permissions.iter().all(|own| own.range() != it.range()));
    let lacking = lacking_role
        .map(|role| format!("the role '{}'", role.escape_debug()))
        .or_else(|| Some(format!("such a prefix or range from '{}'", lacking_keys?.key.escape_ascii())));
    if let Some(lacking) = lacking {
        let reason = format!("client '{name}' does not have {lacking}; nothing was changed");
        return Err(KvError::BadRequest { reason });
    }
    client.roles.retain(|role| !removed.roles.contains(role));
    client.permissions.retain(|own| removed.permissions.iter().all(|it| it.range() != own.range()));
    for role in &added.roles {
        if !client.roles.contains(role) {
            client.roles.push(role.clone());
        }
    }
    for permission in &added.permissions {
        client.permissions.retain(|own| own.range() != permission.range() || own == permission);
        if !client.permissions.contains(permission) {
            client.permissions.push(permission.clone());
        }
    }
    client.read_only = added.read_only || (client.read_only && !removed.read_only);
    client.validate_rights().map(|()| client)
}

fn ensure_key_is_free(clients: &[Client], key: &[u8]) -> Result<(), Failure> {
    match clients.iter().find(|client| !key.is_empty() && client.public_key == key) {
        Some(owner) => Err(refused(AuthError::KeyTaken { name: owner.name.clone() })),
        None => Ok(()),
    }
}
