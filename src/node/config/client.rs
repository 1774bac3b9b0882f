//! An entry of `client_keys`. It is either a client's public key alone or, in a configuration file, a table
//! that also has the client's name and permissions.

use aspen_model::json::RightsForm;
use aspen_model::{Client, PublicKey};
use serde::de::Error;
use serde::{Deserialize, Deserializer};

use super::text_or::TextOr;

/// A client that the node's `client_keys` setting allows to connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientSetting {
    /// The public key with which the client authenticates when it runs `aspen connect`.
    pub public_key: PublicKey,
    pub(super) name: String,
    pub(super) rights: RightsForm,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Table {
    name: String,
    public_key: PublicKey,
    #[serde(default)]
    roles: Vec<String>,
    #[serde(default)]
    prefixes: Vec<String>,
    #[serde(default)]
    read_prefixes: Vec<String>,
    #[serde(default)]
    ranges: Vec<[String; 2]>,
    #[serde(default)]
    read_only: bool,
}

impl From<&ClientSetting> for Client {
    fn from(ClientSetting { public_key, name, rights }: &ClientSetting) -> Self {
        Self { public_key: public_key.0.to_vec().into(), ..rights.clone().for_client(name.clone()) }
    }
}

impl<'de> Deserialize<'de> for ClientSetting {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let expected = "a public key, or a table of name, public_key and permissions";
        Ok(match TextOr::deserialize(deserializer, expected)? {
            TextOr::Text(key) => {
                let public_key: PublicKey = key.parse().map_err(D::Error::custom)?;
                Self { public_key, name: public_key.short(), rights: RightsForm::default() }
            }
            TextOr::Table(Table { name, public_key, roles, prefixes, read_prefixes, ranges, read_only }) => {
                let rights = RightsForm { roles, prefixes, read_prefixes, ranges, read_only };
                // Refuse a table that has no roles, prefixes or ranges, because such a client would get
                // access to all keys. Otherwise, removing a client's last prefix would give it full access.
                if rights.lists_nothing() {
                    let reason = format!(
                        "client '{name}' has no roles, prefixes or ranges; prefixes = [\"\"] grants all keys"
                    );
                    return Err(D::Error::custom(reason));
                }
                Self { public_key, name, rights }
            }
        })
    }
}
