//! How clients reach a secured cluster: they verify its certificate, and log in.

use std::fs::File;
use std::io::Read;

use anyhow::Context;
use base64::prelude::{BASE64_STANDARD, Engine};
use etcd_client::{Channel, Client, ConnectOptions, Permission};
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

/// The name of the administrator, and of its role.
pub(super) const ROOT: &str = "root";

/// The name of the user that [`enable_passwords`] adds, and of its role.
const USER: &str = "shop";

/// What a client needs to connect. The default is a client without TLS that does not log in.
#[derive(Clone, Default)]
pub struct Access {
    ca: Option<Certificate>,
    login: Option<ConnectOptions>,
}

impl Access {
    pub(super) fn trusting(ca_pem: &str) -> Self {
        Self { ca: Some(Certificate::from_pem(ca_pem)), login: None }
    }

    pub(super) fn as_user(&self, name: &str, password: &str) -> Self {
        Self { ca: self.ca.clone(), login: Some(ConnectOptions::new().with_user(name, password)) }
    }

    /// Opens one connection, which all clones of the client share. It never resumes an earlier TLS session.
    pub async fn connect(&self, url: &str) -> anyhow::Result<Client> {
        let mut endpoint = Endpoint::from_shared(url.to_owned())?;
        if let Some(ca) = &self.ca {
            endpoint = endpoint.tls_config(ClientTlsConfig::new().ca_certificate(ca.clone()))?;
        }
        let channel = endpoint.connect().await.with_context(|| format!("cannot connect to {url}"))?;
        let client = Client::from_channel(Channel::Tonic(channel), self.login.clone()).await;
        client.with_context(|| format!("cannot log in at {url}"))
    }
}

/// The clients of a cluster.
#[derive(Clone, Default)]
pub struct Accounts {
    /// The administrator finds the leader, and compacts the history.
    pub admin: Access,
    /// The program sends the loads. It may use all keys, and is no administrator, so its permissions are
    /// checked.
    pub program: Access,
    /// A user with a password and the program's permissions, if the cluster has one.
    pub user: Option<Access>,
}

/// Adds `root` and a user for all keys, and turns authentication on. Returns the accounts of those two users.
pub async fn enable_passwords(admin: &Access, url: &str) -> anyhow::Result<Accounts> {
    let mut client = admin.connect(url).await?;
    let password = random_secret()?;
    client.role_add(USER).await?;
    client.role_grant_permission(USER, Permission::read_write("").with_all_keys()).await?;
    for name in [ROOT, USER] {
        client.user_add(name, password.as_str(), None).await?;
        client.user_grant_role(name, name).await?;
    }
    client.auth_enable().await?;
    let user = admin.as_user(USER, &password);
    Ok(Accounts { admin: admin.as_user(ROOT, &password), program: user.clone(), user: Some(user) })
}

pub(super) fn random_secret() -> anyhow::Result<String> {
    let mut bytes = [0; 32];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(BASE64_STANDARD.encode(bytes))
}
