//! New clients, each of which connects, logs in, reads a key and disconnects.

use anyhow::ensure;

use crate::drive::{Timed, Until, drive};
use crate::store::access::Access;

/// Four clients at each member keep it busy, and their logins do not wait long enough to time out.
const IN_FLIGHT: usize = 12;

pub const KEY: &str = "compare/setting";

/// What a client of Aspen logs in with. etcd has no client tokens, so its clients send a password in both
/// cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    Token,
    Password,
}

impl Credential {
    pub fn name(self) -> &'static str {
        match self {
            Self::Token => "a token",
            Self::Password => "a password",
        }
    }
}

/// An operation is the whole life of one client. [`KEY`] must exist.
pub async fn run(access: &Access, endpoints: &[String], until: Until) -> anyhow::Result<Timed> {
    drive(endpoints.iter().cycle().take(IN_FLIGHT), until, async |endpoint, _| {
        let reply = access.connect(endpoint).await?.get(KEY, None).await?;
        ensure!(reply.kvs().len() == 1, "the key {KEY} is missing");
        Ok(())
    })
    .await
}
