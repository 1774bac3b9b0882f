//! Validates registered clients: programs and machines that authenticate with their own public key or token.

use super::{AuthError, Client, KvError, ROOT};
use crate::error::bad;

const NAME_MAX_BYTES: usize = 64;

/// The limit on one client's roles and key ranges, counted together. A client that needs more ranges can get
/// them through a role. The state machine enforces it too, so a higher limit needs a new cluster version.
const GRANTS_MAX_COUNT: usize = 16;

impl Client {
    /// Whether this client may administer the cluster: it has the role `root`, and is not read-only.
    pub fn is_administrator(&self) -> bool {
        !self.read_only && self.roles.iter().any(|role| role == ROOT)
    }

    /// Checks that this client can still use its one-time ticket to register a public key at the time
    /// `now_ms`.
    ///
    /// # Errors
    ///
    /// [`AuthError::TicketUsed`] if the client already has a key, and [`AuthError::TicketExpired`] if the
    /// ticket has expired.
    pub fn ensure_open_ticket(&self, now_ms: u64) -> Result<(), AuthError> {
        if !self.public_key.is_empty() {
            return Err(AuthError::TicketUsed { name: self.name.clone() });
        }
        if now_ms >= self.ticket_expires_at_ms {
            return Err(AuthError::TicketExpired { name: self.name.clone() });
        }
        Ok(())
    }

    /// Checks that a new client is valid: its name, its roles and key ranges, and that it has exactly one of
    /// a key, a token and a ticket.
    ///
    /// # Errors
    ///
    /// [`KvError::BadRequest`], or the error of an invalid key range.
    pub fn validate(&self) -> Result<(), KvError> {
        let is_name = self.name.len() <= NAME_MAX_BYTES
            && self.name.starts_with(|first: char| first.is_ascii_alphanumeric())
            && self.name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.@".contains(&byte));
        if !is_name {
            return Err(bad(format!(
                "a client name must start with a letter or a digit, and have at most {NAME_MAX_BYTES} letters, digits and '-_.@'"
            )));
        }
        let mut lengths = [self.public_key.len(), self.token_hash.len(), self.ticket_hash.len()];
        lengths.sort_unstable();
        if lengths != [0, 0, 32] {
            return Err(bad("a client must have exactly one of a key, a token and a ticket".to_owned()));
        }
        self.validate_rights()
    }

    /// Checks the number of this client's roles and key ranges, and each range.
    ///
    /// # Errors
    ///
    /// [`KvError::BadRequest`], or the error of an invalid key range.
    #[doc(hidden)]
    pub fn validate_rights(&self) -> Result<(), KvError> {
        if self.roles.len() + self.permissions.len() > GRANTS_MAX_COUNT {
            return Err(bad(format!(
                "a client can have at most {GRANTS_MAX_COUNT} roles and key ranges; group further ranges in a role"
            )));
        }
        if self.permissions.iter().any(|permission| permission.range().is_empty()) {
            return Err(bad("the end of each key range must be greater than its start key".to_owned()));
        }
        self.permissions.iter().try_for_each(|permission| permission.range().validate())
    }
}
