//! The settings of a connection, kept apart by where they come from.

use aspen_client::environment::context::Connection;
use aspen_client::environment::{ADDR, CA_CERT, CERT, CERT_KEY, CLUSTER_ID, TOKEN_FILE, USER};

use crate::args::Globals;
use crate::host;
use crate::parent::{Identity, Parent};

/// An earlier field wins over a later one. A setting that none of them has comes from the context.
#[derive(Clone, Debug)]
pub(super) struct Layers {
    pub flags: Connection,
    /// The flags as they were typed. A job that acts as its parent has their addresses in `parent`.
    pub typed: Connection,
    pub variables: Connection,
    /// What a job has from its parent.
    pub parent: Connection,
}

impl Layers {
    /// Leaves out the variables in `ignored`. `own` are those that a job has set itself.
    pub(super) fn new(globals: &Globals, ignored: &[&str], parent: Option<&Parent>, own: &[&str]) -> Self {
        let flags = Connection {
            user: globals.user.clone(),
            password_file: globals.password_file.clone(),
            ..select(globals, |id, _| globals.typed.has(id))
        };
        let variables = |counts: &dyn Fn(&str) -> bool| {
            select(globals, |id, variable| !globals.typed.has(id) && counts(variable))
        };
        let Some((parent, identity)) = parent.and_then(|parent| Some((parent, parent.identity.clone()?)))
        else {
            let mut variables = variables(&|variable| !ignored.contains(&variable));
            let token_file = flags.token_file.as_deref().or(variables.token_file.as_deref());
            variables.user = host::environment().user(token_file).filter(|_| !ignored.contains(&USER));
            return Self { typed: flags.clone(), flags, variables, parent: Connection::default() };
        };
        // The job acts as its parent, whose credential goes only to the parent's addresses.
        let Identity { token_file, user, password_file, ca_cert, cert, cert_key } = identity;
        let addr = parent.addresses();
        Self {
            typed: flags.clone(),
            flags: Connection { addr: Vec::new(), ..flags },
            variables: variables(&|variable| match variable {
                CLUSTER_ID => !ignored.contains(&variable),
                _ => variable == CA_CERT && own.contains(&variable),
            }),
            parent: Connection {
                addr,
                cluster_id: None,
                token_file,
                user,
                password_file,
                ca_cert,
                cert,
                cert_key,
            },
        }
    }

    /// Merges the layers.
    pub(super) fn given(&self) -> Connection {
        self.flags.clone().or(self.variables.clone()).or(self.parent.clone())
    }
}

/// Returns those settings of `globals` that have a variable, and that `counts` accepts by their argument's ID and
/// that variable.
fn select(globals: &Globals, counts: impl Fn(&str, &str) -> bool) -> Connection {
    Connection {
        addr: if counts("addr", ADDR) { globals.addr.clone() } else { Vec::new() },
        cluster_id: globals.cluster_id.filter(|_| counts("cluster_id", CLUSTER_ID)),
        token_file: globals.token_file.clone().filter(|_| counts("token_file", TOKEN_FILE)),
        ca_cert: globals.ca_cert.clone().filter(|_| counts("ca_cert", CA_CERT)),
        cert: globals.cert.clone().filter(|_| counts("cert", CERT)),
        cert_key: globals.cert_key.clone().filter(|_| counts("cert_key", CERT_KEY)),
        ..Connection::default()
    }
}
