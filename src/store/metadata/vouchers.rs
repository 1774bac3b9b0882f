//! Vouchers, which are lists of the cluster's members that other members have signed. This node presents them
//! to prove its membership to a member that has not learned of it yet.

use std::collections::BTreeMap;

use aspen_model::{NodeId, PublicKey};
use serde::{Deserialize, Serialize};

use super::{Metadata, MetadataError, VOUCHERS};
use crate::types::LogId;

/// One member's signed statement of who belongs to the cluster. It is stored and sent, and must stay stable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voucher {
    /// The public key of the member that signed the statement.
    pub signer: PublicKey,
    /// The ID of the log entry that set the signed membership.
    pub log_id: LogId,
    /// The voters and learners.
    pub members: BTreeMap<NodeId, PublicKey>,
    /// An Ed25519 signature of the cluster ID, `log_id` and `members`.
    pub signature: Vec<u8>,
}

impl Metadata {
    /// The stored memberships that other members have signed.
    pub fn vouchers(&self) -> Vec<Voucher> {
        self.lock().vouchers.clone()
    }

    /// Replaces the stored memberships that other members have signed. They are on disk when the call
    /// returns.
    ///
    /// # Errors
    /// The write failed.
    pub fn save_vouchers(&self, vouchers: Vec<Voucher>) -> Result<(), MetadataError> {
        let _writing = self.lock_writing();
        if vouchers != self.vouchers() {
            self.save(VOUCHERS, &vouchers)?;
            self.lock().vouchers = vouchers;
        }
        Ok(())
    }
}
