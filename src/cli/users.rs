//! `aspen user`, `aspen role` and `aspen auth`.

use aspen_client::KvClient;
use aspen_model::messages::authpb::Permission;
use aspen_model::messages::authpb::permission::Type;
use aspen_model::{KeyRange, ROOT};
use serde_json::json;

use crate::args::{Access, AuthCommand, PermittedKeys, RoleCommand, UserCommand};
use crate::error::{CliError, Exit};
use crate::kv::bytes;
use crate::output::{Encoded, Terminal, readable};
use crate::password;

pub(super) async fn user(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    command: UserCommand,
) -> Result<Exit, CliError> {
    let done = match command {
        UserCommand::List => return list(terminal, &client.admin().users().await?, "there are no users"),
        UserCommand::Get { name } => {
            return list(terminal, &client.admin().roles_of(&name).await?, "the user has no roles");
        }
        UserCommand::Add { account, no_password: true } if account.misplaced.is_empty() => {
            client.admin().add_user(&account.name, None).await?;
            format!("added user {} without a password", account.name)
        }
        UserCommand::Add { account, .. } => {
            client.admin().add_user(&account.name, Some(password::new(terminal, &account)?.expose())).await?;
            format!("added user {}", account.name)
        }
        UserCommand::Passwd(account) => {
            client.admin().set_password(&account.name, password::new(terminal, &account)?.expose()).await?;
            format!("changed the password of user {}", account.name)
        }
        UserCommand::GrantRole { name, role } => {
            client.admin().grant_role(&name, &role).await?;
            format!("user {name} has the role {role}")
        }
        UserCommand::RevokeRole { name, role } => {
            client.admin().revoke_role(&name, &role).await?;
            format!("user {name} no longer has the role {role}")
        }
        UserCommand::Delete { name } => {
            client.admin().delete_user(&name).await?;
            format!("deleted user {name}")
        }
    };
    confirm(terminal, &done)
}

pub(super) async fn role(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    command: RoleCommand,
) -> Result<Exit, CliError> {
    let done = match command {
        RoleCommand::List => return list(terminal, &client.admin().roles().await?, "there are no roles"),
        RoleCommand::Get { name } => return show(terminal, &permissions(client, &name).await?),
        RoleCommand::Add { name } => {
            client.admin().add_role(&name).await?;
            format!("added role {name}")
        }
        RoleCommand::GrantPermission { name, access, keys } => {
            let (access, verb) = match access {
                Access::Read => (Type::Read, "read"),
                Access::Write => (Type::Write, "write"),
                Access::Readwrite => (Type::Readwrite, "read and write"),
            };
            let range = range_of(keys);
            client.admin().grant_permission(&name, access, &range).await?;
            format!("role {name} may {verb} {}", describe(&range))
        }
        RoleCommand::RevokePermission { name, keys } => {
            let range = range_of(keys);
            client.admin().revoke_permission(&name, &range).await?;
            format!("removed the permission of role {name} on {}", describe(&range))
        }
        RoleCommand::Delete { name } => {
            client.admin().delete_role(&name).await?;
            format!("deleted role {name}")
        }
    };
    confirm(terminal, &done)
}

pub(super) async fn auth(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    command: AuthCommand,
) -> Result<Exit, CliError> {
    let enabled = match command {
        AuthCommand::Status => client.admin().is_auth_enabled().await?,
        AuthCommand::Enable => client.admin().enable_auth().await.map(|()| true)?,
        AuthCommand::Disable => client.admin().disable_auth().await.map(|()| false)?,
    };
    terminal.result(
        &json!({ "enabled": enabled }),
        if enabled { "authentication is enabled" } else { "authentication is disabled" },
    )?;
    Ok(Exit::Done)
}

/// Returns the permissions of `role`. For the role root, it returns read and write access to all keys without
/// asking the cluster. That role always has full access, even if it has other stored permissions or was never
/// created.
async fn permissions(client: &KvClient, role: &str) -> Result<Vec<Permission>, CliError> {
    if role != ROOT {
        return Ok(client.admin().permissions_of(role).await?);
    }
    let KeyRange { key, range_end } = KeyRange::all();
    Ok(vec![Permission { perm_type: Type::Readwrite.into(), key, range_end }])
}

fn show(terminal: &mut Terminal<'_>, permissions: &[Permission]) -> Result<Exit, CliError> {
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

fn list(terminal: &mut Terminal<'_>, names: &[String], if_empty: &str) -> Result<Exit, CliError> {
    if terminal.is_json() {
        terminal.json(&names)?;
    } else if names.is_empty() {
        terminal.note(if_empty);
    } else {
        names.iter().try_for_each(|name| terminal.line(&readable(name.as_bytes())))?;
    }
    Ok(Exit::Done)
}

fn confirm(terminal: &mut Terminal<'_>, done: &str) -> Result<Exit, CliError> {
    terminal.line(if terminal.is_json() { r#"{"done":true}"# } else { done })?;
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
