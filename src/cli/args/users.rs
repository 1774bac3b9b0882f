//! Arguments of the commands about users, roles and authentication. The commands mirror those of `etcdctl`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};

/// A command about users.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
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
pub struct AccountArgs {
    /// The user's name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub name: String,
    /// Read the new password from this file of mode 0600, or from standard input for - [default: ask on the
    /// terminal]
    #[arg(long, value_name = "FILE", value_parser = super::home_path())]
    pub new_password_file: Option<PathBuf>,
    // Catches a password that was typed after the name by mistake. The command refuses it later. If clap
    // refused it, clap's error message would print the password.
    #[arg(hide = true)]
    pub misplaced: Vec<OsString>,
}

/// A command about roles.
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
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
pub enum Access {
    Read,
    Write,
    #[value(aliases = ["read-write", "read_write"])]
    Readwrite,
}

/// The keys of a permission.
#[derive(Debug, Args)]
pub struct PermittedKeys {
    /// The key, the prefix, or the start of the range
    pub key: OsString,
    /// The end of the range (exclusive)
    #[arg(group = "extent")]
    pub end: Option<OsString>,
    /// All keys with the prefix KEY
    #[arg(long, group = "extent")]
    pub prefix: bool,
    /// All keys from KEY on
    #[arg(long, group = "extent")]
    pub from_key: bool,
}

/// A command about authentication.
#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Show whether clients must log in
    Status,
    /// Make clients log in; the user root must exist and have the role root
    Enable,
    /// Stop enforcing users and their roles
    Disable,
}

pub(super) const HELP: &str = "\
Users and their roles take effect once authentication is enabled. Nodes undo changes to what their settings declare.

Example, for an application:
  aspen role add shop
  aspen role grant-permission shop readwrite --prefix shop/
  aspen user add shop
  aspen user grant-role shop shop
  aspen --user shop put shop/greeting hello";
