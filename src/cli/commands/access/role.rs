//! `aspen role`, whose commands mirror those of `etcdctl`.

use std::ffi::OsString;

use aspen_client::KvClient;
use aspen_model::messages::authpb::Permission;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::{KeyRange, ROOT};
use clap::{Subcommand, ValueEnum};
use serde_json::json;

use super::listing::{confirm, list};
use crate::arguments::bytes;
use crate::arguments::mistakes::{refuse_prefix_as_key, refuse_star};
use crate::commands::prelude::*;
use crate::terminal::{Encoded, readable};

/// Add, list and delete roles, and set their permissions
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  aspen role add shop\n  aspen role grant-permission shop readwrite --prefix shop/"
)]
pub(crate) enum RoleCommand {
    /// Add a role without permissions
    Add {
        /// The role's name
        name: String,
    },
    /// List the roles
    List,
    /// List a role's permissions
    #[command(alias = "show")]
    Get {
        /// The role's name
        name: String,
    },
    /// Let a role read or write a key, a prefix or a range
    GrantPermission {
        /// The role's name
        name: String,
        /// What the role may do
        #[arg(ignore_case = true)]
        access: Access,
        /// The keys.
        #[command(flatten)]
        keys: PermittedKeys,
    },
    /// Remove a role's permission; name the keys exactly as they were granted
    RevokePermission {
        /// The role's name
        name: String,
        /// The keys.
        #[command(flatten)]
        keys: PermittedKeys,
    },
    /// Delete a role, and take it from its users
    #[command(aliases = ["remove", "del"])]
    Delete {
        /// The role's name
        name: String,
    },
}

/// What a permission allows.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Access {
    Read,
    Write,
    #[value(aliases = ["read-write", "read_write"])]
    Readwrite,
}

/// The keys of a permission.
#[derive(Debug, Args)]
pub(crate) struct PermittedKeys {
    /// The key, the prefix, or the start of the range
    key: OsString,
    /// The end of the range (exclusive)
    #[arg(group = "extent")]
    end: Option<OsString>,
    /// All keys with the prefix KEY
    #[arg(long, group = "extent")]
    prefix: bool,
    /// All keys from KEY on
    #[arg(long, group = "extent")]
    from_key: bool,
}

impl Run for RoleCommand {
    fn row(&self) -> Row {
        let effect = match self {
            Self::List | Self::Get { .. } => Effect::Ordinary,
            Self::Add { .. } | Self::GrantPermission { .. } | Self::RevokePermission { .. } => {
                Effect::Administers
            }
            Self::Delete { .. } => Effect::Destroys,
        };
        Row::new(Contact::LogsIn, effect, Output::Data, Writing::Once)
    }

    fn refuse_mistakes(&self) -> Result<(), Failure> {
        match self {
            Self::GrantPermission { keys, .. } if keys.prefix => refuse_star([&keys.key]),
            Self::GrantPermission { keys, .. } if keys.end.is_none() && !keys.from_key => {
                refuse_prefix_as_key(Some(&keys.key))
            }
            _ => Ok(()),
        }
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let done = match self {
            Self::List => return list(terminal, &client.admin().roles().await?, "there are no roles"),
            Self::Get { name } => return show(terminal, &permissions(client, &name).await?),
            Self::Add { name } => {
                client.admin().add_role(&name).await?;
                format!("added role {name}")
            }
            Self::GrantPermission { name, access, keys } => {
                let (access, verb) = match access {
                    Access::Read => (Type::Read, "read"),
                    Access::Write => (Type::Write, "write"),
                    Access::Readwrite => (Type::Readwrite, "read and write"),
                };
                let range = range_of(keys);
                client.admin().grant_permission(&name, access, &range).await?;
                format!("role {name} may {verb} {}", describe(&range))
            }
            Self::RevokePermission { name, keys } => {
                let range = range_of(keys);
                client.admin().revoke_permission(&name, &range).await?;
                format!("removed the permission of role {name} on {}", describe(&range))
            }
            Self::Delete { name } => {
                client.admin().delete_role(&name).await?;
                format!("deleted role {name}")
            }
        };
        confirm(terminal, &done)
    }
}

/// Returns the permissions of `role`. For the role root, it returns read and write access to all keys without
/// asking the cluster. That role always has full access, even if it has other stored permissions or was never
/// created.
async fn permissions(client: &KvClient, role: &str) -> Result<Vec<Permission>, Failure> {
    if role != ROOT {
        return Ok(client.admin().permissions_of(role).await?);
    }
    let KeyRange { key, range_end } = KeyRange::all();
    Ok(vec![Permission { perm_type: Type::Readwrite.into(), key, range_end }])
}

fn show(terminal: &mut Terminal<'_>, permissions: &[Permission]) -> Result<Exit, Failure> {
    let access = |permission: &Permission| permission.perm_type().as_str_name().to_lowercase();
    if terminal.is_json() {
        let form = |permission: &Permission| {
            Encoded::new(|encoding| {
                let key = encoding.encode(&permission.key, &"key")?;
                let range_end = encoding.encode(&permission.range_end, &"range_end")?;
                Ok(json!({ "access": access(permission), "key": key, "range_end": range_end }))
            })
        };
        terminal.json(&permissions.iter().map(form).collect::<Result<Vec<_>, _>>()?)?;
    } else if permissions.is_empty() {
        terminal.note("the role has no permissions");
    } else {
        let row = |permission: &Permission| vec![access(permission), describe(&permission.range())];
        terminal.table(&["ACCESS", "KEYS"], permissions.iter().map(row))?;
    }
    Ok(Exit::Done)
}

fn range_of(keys: PermittedKeys) -> KeyRange {
    let key = bytes(keys.key);
    if keys.prefix {
        KeyRange::prefix(key)
    } else if keys.from_key || keys.end.is_some() {
        KeyRange::owned_span(key, keys.end.map(bytes))
    } else {
        KeyRange::key(key)
    }
}

fn describe(range: &KeyRange) -> String {
    let key = readable(&range.key);
    if range.is_key() {
        format!("the key {key}")
    } else if *range == KeyRange::all() {
        "all keys".to_owned()
    } else if *range == KeyRange::prefix(&range.key) {
        format!("the prefix {key}")
    } else if *range == KeyRange::starting_at(&range.key) {
        format!("the keys from {key} on")
    } else {
        format!("the keys from {key} up to {}", readable(&range.range_end))
    }
}
