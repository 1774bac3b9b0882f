//! The operator's calls that manage users and roles, and that enable or disable authentication.

use std::time::Duration;

use aspen_model::messages::authpb::{Permission, permission};
use aspen_model::{KeyRange, KvError};
use bytes::Bytes;
use data_encoding::BASE64;
use hyper::Method;
use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use super::Admin;
use crate::gateway::Subject;
use crate::request::{Call, Repeat};
use crate::{ClientError, Effect, SLOW_ATTEMPT_TIMEOUT_MS, to_json};

/// One type for parsing any reply about users and roles. All fields have defaults, because each reply uses
/// only some, and etcd's JSON gateway omits empty ones.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listed {
    enabled: bool,
    users: Vec<String>,
    roles: Vec<String>,
    perm: Vec<PermissionForm>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PermissionForm {
    #[serde(rename = "permType", deserialize_with = "access")]
    access: i32,
    #[serde(deserialize_with = "base64")]
    key: Bytes,
    #[serde(deserialize_with = "base64")]
    range_end: Bytes,
}

fn access<'de, D: Deserializer<'de>>(deserializer: D) -> Result<i32, D::Error> {
    let access = permission::Type::from_str_name(&String::deserialize(deserializer)?);
    access.map(i32::from).ok_or_else(|| D::Error::custom("unknown type of permission"))
}

fn base64<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    BASE64.decode(String::deserialize(deserializer)?.as_bytes()).map(Bytes::from).map_err(D::Error::custom)
}

impl Admin<'_> {
    /// Whether clients must log in.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn is_auth_enabled(self) -> Result<bool, ClientError> {
        Ok(self.read_auth("status", Subject::default(), json!({})).await?.enabled)
    }

    /// Enables authentication. The user `root` must have the role `root`.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn enable_auth(self) -> Result<(), ClientError> {
        self.change_auth("enable", Subject::default(), json!({})).await
    }

    /// Disables authentication, so that clients can use all keys without logging in.
    ///
    /// # Errors
    ///
    /// See [`ClientError`].
    pub async fn disable_auth(self) -> Result<(), ClientError> {
        self.change_auth("disable", Subject::default(), json!({})).await
    }

    /// The names of all users.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn users(self) -> Result<Vec<String>, ClientError> {
        Ok(self.read_auth("user/list", Subject::default(), json!({})).await?.users)
    }

    /// The roles of a user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn roles_of(self, user: &str) -> Result<Vec<String>, ClientError> {
        Ok(self.read_auth("user/get", about(user, ""), json!({ "name": user })).await?.roles)
    }

    /// Adds a user. A user without a password can authenticate only with a client certificate.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add_user(self, user: &str, password: Option<&str>) -> Result<(), ClientError> {
        let request = match password {
            Some(password) => json!({ "name": user, "password": password }),
            None => json!({ "name": user, "options": { "no_password": true } }),
        };
        self.change_auth("user/add", about(user, ""), request).await
    }

    /// Sets a user's password, which invalidates that user's current logins.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn set_password(self, user: &str, password: &str) -> Result<(), ClientError> {
        self.change_auth("user/changepw", about(user, ""), json!({ "name": user, "password": password }))
            .await
    }

    /// Deletes a user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_user(self, user: &str) -> Result<(), ClientError> {
        self.change_auth("user/delete", about(user, ""), json!({ "name": user })).await
    }

    /// Gives a user a role.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn grant_role(self, user: &str, role: &str) -> Result<(), ClientError> {
        self.change_auth("user/grant", about(user, role), json!({ "user": user, "role": role })).await
    }

    /// Takes a role from a user.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_role(self, user: &str, role: &str) -> Result<(), ClientError> {
        self.change_auth("user/revoke", about(user, role), json!({ "name": user, "role": role })).await
    }

    /// The names of all roles.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn roles(self) -> Result<Vec<String>, ClientError> {
        Ok(self.read_auth("role/list", Subject::default(), json!({})).await?.roles)
    }

    /// The permissions of a role.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn permissions_of(self, role: &str) -> Result<Vec<Permission>, ClientError> {
        let listed = self.read_auth("role/get", about("", role), json!({ "role": role })).await?;
        let permission =
            |PermissionForm { access, key, range_end }| Permission { perm_type: access, key, range_end };
        Ok(listed.perm.into_iter().map(permission).collect())
    }

    /// Adds a role without permissions.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn add_role(self, role: &str) -> Result<(), ClientError> {
        self.change_auth("role/add", about("", role), json!({ "name": role })).await
    }

    /// Deletes a role, and takes it from its users.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn delete_role(self, role: &str) -> Result<(), ClientError> {
        self.change_auth("role/delete", about("", role), json!({ "role": role })).await
    }

    /// Sets a role's access to a range, and replaces any permission that it had on exactly that range.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn grant_permission(
        self,
        role: &str,
        access: permission::Type,
        range: &KeyRange,
    ) -> Result<(), ClientError> {
        range.validate()?;
        if range.is_empty() {
            let reason = "the range holds no key, because its end is not after its start".to_owned();
            return Err(KvError::BadRequest { reason }.into());
        }
        let (key, end) = (BASE64.encode(&range.key), BASE64.encode(&range.range_end));
        let permission = json!({ "permType": access.as_str_name(), "key": key, "range_end": end });
        self.change_auth("role/grant", about("", role), json!({ "name": role, "perm": permission })).await
    }

    /// Removes a role's permission on exactly this range.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn revoke_permission(self, role: &str, range: &KeyRange) -> Result<(), ClientError> {
        let (key, end) = (BASE64.encode(&range.key), BASE64.encode(&range.range_end));
        self.change_auth(
            "role/revoke",
            about("", role),
            json!({ "role": role, "key": key, "range_end": end }),
        )
        .await
    }

    async fn read_auth(self, method: &str, subject: Subject, request: Value) -> Result<Listed, ClientError> {
        self.client.send(self.auth_call(method, subject, &request)).await
    }

    async fn change_auth(self, method: &str, subject: Subject, request: Value) -> Result<(), ClientError> {
        let call = Call {
            repeat: Repeat::Never,
            probes_first: true,
            effect: Effect::Change,
            attempt_timeout: Duration::from_millis(SLOW_ATTEMPT_TIMEOUT_MS),
            ..self.auth_call(method, subject, &request)
        };
        self.client.send::<IgnoredAny>(call).await.map(drop)
    }

    fn auth_call(self, method: &str, subject: Subject, request: &Value) -> Call {
        let call = self.client.call(
            Method::POST,
            format!("/v3/auth/{method}"),
            to_json(request),
            Repeat::Concurrently,
        );
        Call { gateway: Some(subject), ..call }
    }
}

fn about(user: &str, role: &str) -> Subject {
    Subject { user: user.to_owned(), role: role.to_owned() }
}
