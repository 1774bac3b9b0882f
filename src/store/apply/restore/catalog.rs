//! Restores the catalog of a backup, which holds its users, roles, clients and leases, including leases that
//! have no keys.
//!
//! # Invariants
//!
//! - A restore removes no credential and no permission. The store's users, roles and clients stay as they
//!   are, and those of the backup are added unless they conflict with them or exceed the limit on clients. An
//!   existing user that was imported from etcd without a password gets the password from the backup.
//! - A restore never disables authentication, and enables it only if the user root has the role root and can
//!   log in.
//! - The catalog takes effect in the same commit as the keys, so the keys are never readable before its
//!   access rules are added.

use std::ops::Bound;

use aspen_model::messages::authpb::User;
use aspen_model::{
    AuthNoun, BackupCatalog, CLIENTS_MAX_COUNT, Client, KvError, ROOT, RestoreCatalog, RestoreId,
    RestoreReport, limits,
};
use prost::Message;

use super::{Outcome, bad};
use crate::apply::Applier;
use crate::apply::leases::LEASE_TTL_MIN_S;
use crate::mvcc::auth::{self, AuthView, TOKEN_KEY, client_key, role_key, user_key};
use crate::mvcc::encoding;
use crate::mvcc::error::StateError;
use crate::mvcc::head::{self, Import, RestoredCatalog, Restoring, StagedCatalog};
use crate::mvcc::table::Table;
use crate::mvcc::tables::RowBounds;

// Until a restore commits, each of its users, roles and clients is a row of `Table::Meta`. The row's key is
// this prefix followed by the key that it will have in `Table::Auth`. The prefix must stay stable.
const STAGED: &[u8] = b"restoring_auth/";
const ALL_STAGED: RowBounds<'static> = (Bound::Included(STAGED), Bound::Excluded(b"restoring_auth0"));

/// A restore's report names at most this many of the users, roles and clients that were skipped. That many
/// names fill a few lines of a terminal.
const SKIPPED_NAMES_MAX_COUNT: usize = 20;

/// A row of [`Table::Auth`]: its key, and the encoded user, role or client.
type AuthRow = (Vec<u8>, Vec<u8>);

impl Applier<'_> {
    pub(super) fn stage_catalog(&mut self, id: RestoreId, step: &RestoreCatalog) -> Outcome {
        let part = step.part.as_ref().expect("a request is validated before it is logged");
        let Some(mut restoring) = self.restoring(id)? else {
            return Ok(Err(KvError::NoSuchRestore { id }));
        };
        if restoring.staged.chunks > 0 {
            return Ok(Err(bad("its catalog must be sent before its first chunk".to_owned())));
        }
        let savepoint = self.tables.savepoint();
        for lease in &part.leases {
            let ttl_s = lease.ttl_s.max(LEASE_TTL_MIN_S.cast_unsigned());
            restoring.staged_leases += u64::from(self.stage_lease(lease.id.cast_unsigned(), ttl_s)?);
        }
        if restoring.staged_leases > limits::LEASES_MAX_COUNT {
            self.tables.roll_back(savepoint);
            return Ok(Err(KvError::TooManyLeases { max_count: limits::LEASES_MAX_COUNT }));
        }
        self.stage_auth(part);
        let mut staged = head::load_staged_catalog(self.tables)?.unwrap_or_default();
        // The restored keys may keep the revisions that they have in the backup only if this store is empty.
        // Otherwise this store's clients may have read other values at the same revisions.
        if part.keeps_revisions && self.head.keys == 0 {
            staged.keeps_after.get_or_insert(self.head.revisions.current);
        }
        if part.auth_enabled {
            staged.token_key = step.token_key.clone();
        }
        head::store_staged_catalog(self.tables, Some(&staged));
        head::store_restoring(self.tables, Some(&restoring));
        Ok(Ok(self.restore_reply(false)))
    }

    fn stage_auth(&mut self, part: &BackupCatalog) {
        let users = part.users.iter().map(|user| {
            let mut user = user.clone();
            // Sort the user's roles, because granting and revoking a role look it up by binary search.
            user.roles.sort_unstable();
            user.roles.dedup();
            (user_key(&String::from_utf8_lossy(&user.name)), user.encode_to_vec())
        });
        let roles = part
            .roles
            .iter()
            .map(|role| (role_key(&String::from_utf8_lossy(&role.name)), role.encode_to_vec()));
        let clients = part.clients.iter().map(|client| (client_key(&client.name), client.encode_to_vec()));
        for (key, row) in users.chain(roles).chain(clients) {
            let key = [STAGED, &key].concat();
            self.tables.put(Table::Meta, &key, encoding::encode_checksummed(Table::Meta, &key, &(), &row));
        }
    }

    /// Removes the users, roles and clients that a restore has uploaded but not yet committed. Returns them
    /// as keys and rows for [`Table::Auth`].
    fn take_staged_auth(&mut self) -> Result<Vec<AuthRow>, StateError> {
        let mut staged = Vec::new();
        for row in self.tables.rows(Table::Meta, ALL_STAGED)? {
            let (key, sealed) = row?;
            staged
                .push((key[STAGED.len()..].to_vec(), encoding::verify(Table::Meta, &key, &sealed)?.to_vec()));
        }
        for (key, _) in &staged {
            self.tables.remove(Table::Meta, &[STAGED, key].concat());
        }
        Ok(staged)
    }

    /// Discards the users, roles, clients and options (the catalog) of an uncommitted restore. Returns
    /// whether it had a catalog.
    pub(super) fn discard_catalog(&mut self) -> Result<bool, StateError> {
        if head::load_staged_catalog(self.tables)?.is_none() {
            return Ok(false);
        }
        head::store_staged_catalog(self.tables, None);
        self.take_staged_auth().map(|_| true)
    }

    /// Adds the backup's users, roles and clients, and returns the restore's report. It enables
    /// authentication if the backup had it enabled and the root user can log in. The keys and leases must
    /// already be committed.
    pub(super) fn commit_catalog(
        &mut self,
        restoring: &Restoring,
        staged: &StagedCatalog,
    ) -> Result<RestoreReport, StateError> {
        let own_root = auth::user(self.tables, ROOT)?;
        let mut report = self.add_staged_auth()?;
        // A root user without a password can log in only if it came from the backup. It then logs in by
        // certificate, as it did in the backup's cluster.
        let can_log_in = |root: &User| !root.password.is_empty() || own_root.as_ref() != Some(root);
        let has_root =
            auth::user(self.tables, ROOT)?.is_some_and(|root| AuthView::is_root(&root) && can_log_in(&root));
        let enables = !staged.token_key.is_empty() && !self.head.auth.is_enabled && has_root;
        if enables {
            self.put_auth(TOKEN_KEY, &staged.token_key);
            self.head.auth.is_enabled = true;
        }
        if enables || report.added_users + report.added_roles + report.added_clients > 0 {
            self.head.auth.revision += 1;
        }
        let committed_at = self.head.revisions.current;
        report.auth_enabled = self.head.auth.is_enabled;
        report.revisions_kept = committed_at == restoring.backup_revision;
        let kept_up_to = report.revisions_kept.then_some(committed_at);
        let import = staged.keeps_after.map(|_| Import { committed_at, steps: 0, kept_up_to });
        head::store_staged_catalog(self.tables, None);
        let restored = RestoredCatalog { id: restoring.id, report, import };
        head::store_restored_catalog(self.tables, &restored);
        Ok(restored.report)
    }

    fn add_staged_auth(&mut self) -> Result<RestoreReport, StateError> {
        let mut report = RestoreReport::default();
        let mut clients = auth::all_clients(self.tables)?;
        for (key, mut row) in self.take_staged_auth()? {
            let (what, name) = auth::name_in(&key).expect("only users, roles and clients are staged");
            let is_added = match self.tables.get(Table::Auth, &key)? {
                Some(own) if *encoding::verify(Table::Auth, &key, &own)? == *row => continue,
                Some(own) if what == AuthNoun::User => {
                    let completed = with_password(encoding::verify(Table::Auth, &key, &own)?, &row);
                    completed.map(|completed| row = completed).is_some()
                }
                Some(_) => false,
                None if what == AuthNoun::Client => admit(&mut clients, &row),
                None => true,
            };
            if is_added {
                self.put_auth(&key, &row);
            } else if report.skipped_names.len() < SKIPPED_NAMES_MAX_COUNT {
                report.skipped_names.push(format!("{what} {name}"));
            }
            *match (is_added, what) {
                (false, _) => &mut report.skipped,
                (true, AuthNoun::User) => &mut report.added_users,
                (true, AuthNoun::Role) => &mut report.added_roles,
                (true, AuthNoun::Client) => &mut report.added_clients,
            } += 1;
        }
        Ok(report)
    }
}

/// Gives an existing user (`own`) the password of the backup's user of the same name (`staged`), and returns
/// the encoded result. Returns `None` if the existing user already has a password, or has the option
/// `no_password`.
fn with_password(own: &[u8], staged: &[u8]) -> Option<Vec<u8>> {
    let (own, User { password, options, .. }) = (User::decode(own).ok()?, User::decode(staged).ok()?);
    let lacks_one = own.password.is_empty() && own.options.is_none_or(|options| !options.no_password);
    lacks_one.then(|| User { password, options, ..own }.encode_to_vec())
}

/// Adds a client from the backup to `clients`, and returns whether it was added. It is skipped if the list is
/// full, or if another client has the same public key, token or ticket.
fn admit(clients: &mut Vec<Client>, row: &[u8]) -> bool {
    let client = Client::decode(row).expect("a staged row was encoded here and has a checksum");
    let is_shared = |own: &[u8], other: &[u8]| !own.is_empty() && own == other;
    let is_taken = clients.iter().any(|other| {
        is_shared(&client.public_key, &other.public_key)
            || is_shared(&client.token_hash, &other.token_hash)
            || is_shared(&client.ticket_hash, &other.ticket_hash)
    });
    let is_admitted = !is_taken && clients.len() < CLIENTS_MAX_COUNT;
    clients.extend(is_admitted.then_some(client));
    is_admitted
}
