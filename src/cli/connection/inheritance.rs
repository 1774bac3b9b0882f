//! Decides what applies to a command of its [`Parent`], and describes the command for its own children.
//!
//! # Invariants
//!
//! - A job gets no variable that a program other than `aspen` reads, and loses none.
//! - A job uses its parent's addresses only with its parent's credential, or with none.
//! - A parent's credential goes only where the parent sends it.

use std::path::{self, PathBuf};

use aspen_client::EnvError;
use aspen_client::environment::context::{Connection, NONE};
use aspen_client::environment::{
    ADDR, CA_CERT, CERT, CLUSTER_ID, CONFIG, CONTEXT, Layers, PASSWORD, TOKEN_FILE, USER,
};
use aspen_model::ClusterId;

use crate::arguments::Globals;
use crate::connection::Target;
use crate::connection::local_node::LocalNode;
use crate::connection::parent::{Identity, Parent};
use crate::host;

/// The variables that choose where a command connects.
const DESTINATIONS: [&str; 3] = [CONTEXT, CONFIG, ADDR];

/// The IDs of the arguments that choose who a command is, with their variables.
const CREDENTIALS: [(&str, &str); 3] = [("token_file", TOKEN_FILE), ("user", USER), ("cert", CERT)];

/// What a command has from the `lock`, `watch` or shell above it.
#[derive(Default)]
pub(super) struct Inherited {
    /// The parent, without what the command has chosen for itself.
    pub parent: Option<Parent>,
    /// The variables that the parent has overridden, and that the job has only inherited.
    pub ignored: Vec<&'static str>,
    /// The variables that the job has set itself.
    pub own: Vec<&'static str>,
}

impl Inherited {
    /// Whether `ASPEN_CONTEXT` does not count. Any other context than the parent's could lead the parent's
    /// credential to another cluster.
    pub(super) fn overrides_context(&self) -> bool {
        self.ignored.contains(&CONTEXT)
            || self.parent.as_ref().is_some_and(|parent| parent.identity.is_some())
    }

    /// Returns the settings above the context of a command with these `flags`. With `ignores_all`, a context
    /// on the command line overrides the variables.
    pub(super) fn layers(&self, flags: Connection, ignores_all: bool) -> Result<Layers, EnvError> {
        let environment = host::environment();
        // A password goes with the variable that names its user.
        let counts = |variable: &str| {
            !ignores_all && !self.ignored.contains(&if variable == PASSWORD { USER } else { variable })
        };
        let Some(parent @ Parent { identity: Some(identity), .. }) = &self.parent else {
            return Layers::new(flags, &environment, counts);
        };
        // The job acts as its parent, whose credential goes only to the parent's addresses.
        let mut layers =
            Layers::new(Connection { addr: Vec::new(), ..flags }, &environment, |variable| match variable {
                CLUSTER_ID | PASSWORD => counts(variable),
                _ => variable == CA_CERT && self.own.contains(&variable),
            })?;
        let Identity { token_file, user, password_file, ca_cert, cert, cert_key } = identity.clone();
        let addr = parent.addresses();
        layers.parent =
            Connection { addr, cluster_id: None, token_file, user, password_file, ca_cert, cert, cert_key };
        Ok(layers)
    }
}

pub(super) fn of_parent(globals: &Globals) -> Inherited {
    let Some(mut parent) = Parent::find() else { return Inherited::default() };
    let (environment, typed) = (host::environment(), &globals.typed);
    let (mut inherited, own): (Vec<_>, Vec<_>) = environment
        .overriding_variables()
        .into_iter()
        .partition(|variable| parent.variables.get(*variable) == environment.text(variable).as_ref());
    let mut has_destination = own.contains(&CONTEXT) || own.contains(&CONFIG);
    if typed.has("addr") || own.contains(&ADDR) {
        // A job that chooses among its parent's addresses still acts as the parent.
        let chosen: Option<Vec<_>> =
            globals.addr.iter().map(|address| parent.own_spelling(address)).collect();
        match chosen.filter(|chosen| !chosen.is_empty() && parent.identity.is_some()) {
            Some(chosen) => parent.addr = chosen,
            None => has_destination = true,
        }
    }
    if typed.has("context") || has_destination && !parent.is_shell {
        return Inherited::default();
    }
    if has_destination || typed.has("cluster_id") || own.contains(&CLUSTER_ID) {
        parent.cluster_id = None;
    }
    let has_own_credential = CREDENTIALS.iter().any(|(id, variable)| typed.has(id) || own.contains(variable));
    let has_own_context = globals.context.is_some() && !inherited.contains(&CONTEXT);
    parent.identity.take_if(|_| has_destination || has_own_credential || has_own_context);
    if parent.identity.is_some() {
        parent.context.get_or_insert_with(|| NONE.to_owned());
    }
    inherited.retain(|variable| parent.ignored.iter().any(|ignored| ignored == variable));
    Inherited { parent: Some(parent), ignored: inherited, own }
}

impl Target {
    /// Gives a job its parent's addresses without its credential, but only if it has nothing else to go by.
    pub(super) fn inherit_addresses(&mut self, names_context: bool) {
        let Some(parent) = self.parent.as_mut().filter(|parent| parent.identity.is_none()) else { return };
        let has_node = LocalNode::has_settings() || host::environment().names_settings_file();
        let given = self.layers.given();
        if has_node
            || names_context
            || self.context.is_some()
            || given.has_credential()
            || !given.addr.is_empty()
        {
            parent.addr.clear();
        }
        self.layers.parent.addr = parent.addresses();
    }

    /// Whether the command has its parent's credential.
    fn acts_as_parent(&self) -> bool {
        self.parent.as_ref().is_some_and(|parent| parent.identity.is_some())
    }

    /// Returns what a job needs to act as this command, unless the variables and the context say it all.
    fn identity(&self) -> Option<Identity> {
        let has_flag = Connection { cluster_id: None, ..self.layers.flags.clone() } != Connection::default();
        // The job may change its directory. JSON cannot hold a path that is not UTF-8, so the job then fails
        // to find the file, instead of going on without a credential.
        let passed = |path: Option<PathBuf>| {
            path.map(|path| PathBuf::from(&*path::absolute(&path).unwrap_or(path).to_string_lossy()))
        };
        let given = self.given();
        (self.has_credential() && (has_flag || self.acts_as_parent())).then(|| Identity {
            token_file: passed(given.token_file),
            user: given.user,
            password_file: passed(given.password_file),
            ca_cert: passed(given.ca_cert),
            cert: passed(given.cert),
            cert_key: passed(given.cert_key),
        })
    }

    /// The cluster of the job's parent, if the command must use it.
    pub(crate) fn parents_cluster(&self) -> Option<ClusterId> {
        self.parent.as_ref()?.cluster_id
    }

    /// Returns a warning if the command ignores an address or a context in a variable. The job may have
    /// inherited it, but may also have set it to the same value.
    pub(crate) fn ignored_destination_warning(&self) -> Option<String> {
        let parent = self.parent.as_ref()?;
        let variable = DESTINATIONS.into_iter().find(|variable| {
            self.ignored_variables.contains(variable) && host::environment().text(variable) != parent.context
        })?;
        Some(format!(
            "{variable} is ignored, because this job's parent, {}, has overridden the same value. To choose the cluster in the job, pass --context or --addr",
            parent.description
        ))
    }

    /// Describes this command for its jobs. `command` is its name.
    pub(crate) fn as_parent(&self, command: &str) -> Parent {
        let environment = host::environment();
        let mut ignored: Vec<_> = self.ignored_variables.iter().map(ToString::to_string).collect();
        // `--context none` overrides only this variable.
        ignored.extend(self.typed_context.as_ref().map(|_| CONTEXT.to_owned()));
        let identity = self.identity();
        let has_addr_flag = !self.layers.flags.addr.is_empty();
        let has_addr = has_addr_flag
            || !self.layers.parent.addr.is_empty()
            || identity.is_some() && !self.given().addr.is_empty();
        // After `--addr`, a job that brings its own credential may need the current context.
        let leaves_choice = has_addr_flag && self.typed_context.is_none();
        Parent {
            description: match self.context_name() {
                Some(name) => format!("aspen {command} with the context {name}"),
                None => format!("aspen {command} at {}", self.address_list()),
            },
            context: self.context_name().or((!leaves_choice).then_some(NONE)).map(str::to_owned),
            cluster_id: None,
            addr: self.addr.iter().filter(|_| has_addr).map(ToString::to_string).collect(),
            reached: self.addresses().iter().map(ToString::to_string).collect(),
            identity,
            variables: (environment.overriding_variables().into_iter())
                .filter_map(|variable| Some((variable.to_owned(), environment.text(variable)?)))
                .collect(),
            ignored,
            is_shell: false,
        }
    }

    /// Returns the variable that keeps a shell's commands in its context, whatever becomes current meanwhile.
    /// Otherwise the prompt would name the wrong cluster, and the password would go to it.
    pub(crate) fn shell_variable(&self) -> Option<(&'static str, String)> {
        let mut shell = self.as_parent("shell");
        shell.context.get_or_insert_with(|| NONE.to_owned());
        shell.is_shell = true;
        // A shell passes its own flags to each command as arguments.
        shell.identity.take_if(|_| !self.acts_as_parent());
        if let Some(parent) = &self.parent {
            shell.description.clone_from(&parent.description);
        }
        shell.variable(self.parents_cluster())
    }
}
