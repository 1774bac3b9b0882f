//! `aspen user`, whose commands mirror those of `etcdctl`.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

use aspen_access::declared::Password;
use aspen_client::text;
use clap::Subcommand;
use clap::builder::NonEmptyStringValueParser;

use super::listing::{confirm, list};
use crate::arguments::home_path;
use crate::commands::prelude::*;
use crate::connection::password;
use crate::host;

const HELP: &str = "\
Users and their roles take effect once authentication is enabled. Nodes undo changes to what their settings declare.

Example, for an application:
  aspen role add shop
  aspen role grant-permission shop readwrite --prefix shop/
  aspen user add shop
  aspen user grant-role shop shop
  aspen --user shop put shop/greeting hello";

/// Add, list and delete users, and set their passwords and roles
#[derive(Debug, Subcommand)]
#[command(after_help = HELP)]
pub(crate) enum UserCommand {
    /// Add a user without roles, and ask for its password
    Add {
        /// The user and its password.
        #[command(flatten)]
        account: AccountArgs,
        /// Set no password, for a user that a client certificate identifies
        #[arg(long, conflicts_with = "new_password_file")]
        no_password: bool,
    },
    /// List the users
    List,
    /// List a user's roles
    #[command(alias = "show")]
    Get {
        /// The user's name
        name: String,
    },
    /// Change a user's password, which ends its logins
    Passwd(AccountArgs),
    /// Give a user a role; the role root may do everything
    GrantRole {
        /// The user's name
        name: String,
        /// The role
        role: String,
    },
    /// Take a role from a user
    RevokeRole {
        /// The user's name
        name: String,
        /// The role
        role: String,
    },
    /// Delete a user
    #[command(aliases = ["remove", "del"])]
    Delete {
        /// The user's name
        name: String,
    },
}

/// A user, and the source of its new password.
#[derive(Debug, Args)]
pub(crate) struct AccountArgs {
    /// The user's name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Read the new password from this file of mode 0600, or from standard input for - [default: ask on the
    /// terminal]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    new_password_file: Option<PathBuf>,
    // Catches a password that was typed after the name by mistake. The command refuses it later. If clap
    // refused it, clap's error message would print the password.
    #[arg(hide = true)]
    misplaced: Vec<OsString>,
}

impl Run for UserCommand {
    fn row(&self) -> Row {
        let effect = match self {
            Self::List | Self::Get { .. } => Effect::Ordinary,
            Self::Add { .. } | Self::Passwd(_) | Self::GrantRole { .. } | Self::RevokeRole { .. } => {
                Effect::Administers
            }
            Self::Delete { .. } => Effect::Destroys,
        };
        Row::new(Contact::LogsIn, effect, Output::Data, Writing::Once)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let client = &session.client;
        let done = match self {
            Self::List => return list(terminal, &client.admin().users().await?, "there are no users"),
            Self::Get { name } => {
                return list(terminal, &client.admin().roles_of(&name).await?, "the user has no roles");
            }
            Self::Add { account, no_password: true } if account.misplaced.is_empty() => {
                client.admin().add_user(&account.name, None).await?;
                format!("added user {} without a password", account.name)
            }
            Self::Add { account, .. } => {
                client
                    .admin()
                    .add_user(&account.name, Some(new_password(terminal, &account)?.expose()))
                    .await?;
                format!("added user {}", account.name)
            }
            Self::Passwd(account) => {
                client
                    .admin()
                    .set_password(&account.name, new_password(terminal, &account)?.expose())
                    .await?;
                format!("changed the password of user {}", account.name)
            }
            Self::GrantRole { name, role } => {
                client.admin().grant_role(&name, &role).await?;
                format!("user {name} has the role {role}")
            }
            Self::RevokeRole { name, role } => {
                client.admin().revoke_role(&name, &role).await?;
                format!("user {name} no longer has the role {role}")
            }
            Self::Delete { name } => {
                client.admin().delete_user(&name).await?;
                format!("deleted user {name}")
            }
        };
        confirm(terminal, &done)
    }
}

/// Reads a user's new password from a file, the standard input or the terminal.
fn new_password(terminal: &mut Terminal<'_>, account: &AccountArgs) -> Result<Password, Failure> {
    if (account.name.contains(':') && account.new_password_file.is_none()) || !account.misplaced.is_empty() {
        return Err(password::in_argument());
    }
    let password = match &account.new_password_file {
        Some(path) if path != Path::new("-") => host::environment().read_password(path)?,
        Some(stdin) if !io::stdin().is_terminal() => {
            password::line_of(&terminal.read_input(stdin, password::TYPED_LINE_BYTES)?)?
        }
        _ => {
            let tty = password::open_terminal().ok_or_else(|| {
                Failure::bad_input(
                    "a new password is needed, and there is no terminal to ask for it",
                    "pass --new-password-file FILE, with - for standard input",
                )
            })?;
            let password = password::ask(&tty, &format!("New password of {}: ", account.name))?;
            if password::ask(&tty, "Repeat it: ")? != password {
                return Err(Failure::bad_input(
                    "the two passwords differ; nothing was changed",
                    password::REPEAT_ADVICE,
                ));
            }
            password
        }
    };
    if text::is_quoted(&password) {
        terminal.note("warning: the password is in quotes, which are part of it");
    }
    if password.starts_with('#') {
        terminal.note("warning: the password begins with '#'. In a password file, such a line can be read as a comment, so log in at the prompt or with ASPEN_PASSWORD");
    }
    if text::lines(&password).ne([password.as_str()]) {
        terminal.note("warning: the password begins or ends with white space. A password file is read without that, so log in at the prompt or with ASPEN_PASSWORD");
    }
    Ok(Password::new(&password)?)
}
