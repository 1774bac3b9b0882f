//! Says where a command's addresses and each of its credentials come from.
//!
//! # Invariants
//!
//! No [`Setting`] contains a password or a token, even if the user has typed one in the place of a name or a
//! path.

use std::path::Path;

use aspen_client::Address;
use aspen_client::environment::context::Connection;
use aspen_client::environment::{
    ADDR, CA_CERT, CERT, CERT_KEY, CLUSTER_ID, CONFIG, PASSWORD, PASSWORD_FILE, TOKEN_FILE, USER,
};
use aspen_client::printable::secret_path;

use crate::connection::Target;
use crate::connection::local_node::LocalNode;
use crate::connection::parent::PARENT_CONTEXT;
use crate::host;

/// Where a setting comes from.
#[derive(derive_more::Display)]
pub(crate) enum Source {
    /// A flag, by the ID of its argument.
    #[display("--{}", _0.replace('_', "-"))]
    Flag(&'static str),
    Variable(&'static str),
    #[display("the context {_0}")]
    Context(String),
    #[display("{}", if host::is_lending() { "this program's node" } else { "this machine's node" })]
    Node,
    #[display("the prompt")]
    Prompt,
    #[display("the default")]
    Default,
}

/// A setting of a connection, with its source.
#[derive(derive_more::Display)]
#[display("{name} {value} from {source}")]
pub(crate) struct Setting {
    pub name: &'static str,
    pub value: String,
    pub source: Source,
}

impl Setting {
    fn new(name: &'static str, value: impl Into<String>, source: Source) -> Self {
        Self { name, value: value.into(), source }
    }
}

impl Target {
    /// Returns every setting with which the command connects.
    pub(crate) fn settings(&self) -> Vec<Setting> {
        let mut all = vec![Setting::new("address", self.address_list(), self.address_source())];
        let source = self.source("cluster_id", CLUSTER_ID, |it| it.cluster_id.is_some());
        let of_parent = self.parents_cluster().map(|id| (id, Source::Variable(PARENT_CONTEXT)));
        let pinned = of_parent.or(self.cluster_id.map(|id| (id, source)));
        all.extend(pinned.map(|(id, source)| Setting::new("cluster ID", id.to_string(), source)));
        all.extend(self.login_settings().into_iter().chain(self.tls_settings()));
        all
    }

    pub(crate) fn address_source(&self) -> Source {
        if !self.addr.is_empty() {
            self.source("addr", ADDR, |it| !it.addr.is_empty())
        } else if host::environment().names_settings_file() {
            Source::Variable(CONFIG)
        } else if host::is_lending() || LocalNode::has_settings() {
            Source::Node
        } else {
            Source::Default
        }
    }

    /// Returns the user with the password, or else the token, if the command has one.
    pub(crate) fn login_settings(&self) -> Vec<Setting> {
        if let Some(user) = &self.user {
            let source = self.source("user", USER, |it| it.user.is_some());
            // A name with a colon may be `NAME:PASSWORD`.
            let name = if user.contains(':') { "***" } else { user };
            return vec![Setting::new("user", name, source), self.password_setting()];
        }
        let source = self.source("token_file", TOKEN_FILE, |it| it.token_file.is_some());
        let of_file = file("token file", self.token_file.as_deref(), source);
        Vec::from_iter(
            of_file.or_else(|| self.node_token().map(|_| Setting::new("token", "***", Source::Node))),
        )
    }

    fn password_setting(&self) -> Setting {
        let environment = host::environment();
        let source = match self.password_file {
            Some(_) => self.source("password_file", PASSWORD_FILE, |it| it.password_file.is_some()),
            None => Source::Variable(PASSWORD_FILE),
        };
        let path = self.password_file.clone().or_else(|| environment.password_file());
        file("password file", path.as_deref(), source).unwrap_or_else(|| {
            let source = environment.text(PASSWORD).map_or(Source::Prompt, |_| Source::Variable(PASSWORD));
            Setting::new("password", "***", source)
        })
    }

    /// Returns what the command trusts, and its own certificate.
    pub(crate) fn tls_settings(&self) -> Vec<Setting> {
        let has_tls = self.addresses().iter().any(Address::has_tls);
        let trusted = if has_tls && self.trusted_secrets().is_some() {
            Some(Setting::new("CA", "of the cluster secret", Source::Node))
        } else if let Some(path) = self.pinned_certificate() {
            file("server certificate", Some(&path), Source::Node)
        } else {
            let source = self.source("ca_cert", CA_CERT, |it| it.ca_cert.is_some());
            file("CA file", self.ca_cert.as_deref(), source)
                .or_else(|| has_tls.then(|| Setting::new("CA", "of the system", Source::Default)))
        };
        let cert = self.source("cert", CERT, |it| it.cert.is_some());
        let key = self.source("cert_key", CERT_KEY, |it| it.cert_key.is_some());
        let own =
            [file("certificate", self.cert.as_deref(), cert), file("key", self.cert_key.as_deref(), key)];
        trusted.into_iter().chain(own.into_iter().flatten()).collect()
    }

    pub(crate) fn address_list(&self) -> String {
        self.addresses().iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// Returns the first layer that `has` a setting, which has the argument `id` and this `variable`.
    fn source(&self, id: &'static str, variable: &'static str, has: impl Fn(&Connection) -> bool) -> Source {
        let layers = [
            (&self.layers.flags, Source::Flag(id)),
            (&self.layers.variables, Source::Variable(variable)),
            (&self.layers.parent, Source::Variable(PARENT_CONTEXT)),
        ];
        let of_context =
            || self.context_name().map_or(Source::Default, |name| Source::Context(name.to_owned()));
        layers.into_iter().find(|(layer, _)| has(layer)).map_or_else(of_context, |(_, source)| source)
    }
}

fn file(name: &'static str, path: Option<&Path>, source: Source) -> Option<Setting> {
    Some(Setting::new(name, secret_path(path?), source))
}
