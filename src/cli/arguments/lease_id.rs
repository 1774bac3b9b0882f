//! Lease IDs, which are hexadecimal in arguments, as `etcdctl` has them, and decimal in JSON.

use aspen_client::ClientError;
use aspen_model::code;

pub(crate) fn hexadecimal(id: &str) -> Result<u64, String> {
    u64::from_str_radix(id, 16).map_err(|_| match id.parse::<u64>() {
        Ok(decimal) => {
            format!("expected a hexadecimal lease ID; if this is the decimal one of --json, pass {decimal:x}")
        }
        Err(_) => "expected a hexadecimal lease ID, as shown by `aspen lease list`".to_owned(),
    })
}

/// Adds advice to a `lease_not_found` error if the lease ID `id` was typed with decimal digits only. The user
/// may have copied a decimal ID from JSON output, whereas arguments are read as hexadecimal. Other errors are
/// returned unchanged.
pub(crate) fn explain_id(mut error: ClientError, id: u64) -> ClientError {
    if let ClientError::Refused { error, .. } = &mut error
        && error.code == code::LEASE_NOT_FOUND
        && let Ok(decimal @ 10..) = format!("{id:x}").parse::<u64>()
    {
        error.action = format!(
            "lease IDs are hexadecimal in arguments, and decimal in JSON. If {decimal} is from JSON, pass {decimal:x}; otherwise grant a new lease"
        );
    }
    error
}
