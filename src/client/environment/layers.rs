//! The precedence of a connection's settings, for the command `aspen` and for programs alike.
//!
//! In the order in which they win, the layers are the flags, the variables, the parent of a job, and the
//! context. A program has only variables and a context.

use super::context::{Connection, ContextError};
use super::{
    ADDR, CA_CERT, CERT, CERT_KEY, CLUSTER_ID, EnvError, Environment, PASSWORD, PASSWORD_FILE, TOKEN_FILE,
    USER, parse,
};

/// The settings above a context, kept apart so that a message can say where each one comes from.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    pub flags: Connection,
    pub variables: Connection,
    /// What a job has from its parent.
    pub parent: Connection,
    /// Whether a variable supplies a password, which wins over the context's password file.
    has_password: bool,
}

impl Layers {
    /// Reads the variables that `counts` accepts. A variable that a flag overrides is not read, so it may be
    /// invalid.
    ///
    /// # Errors
    /// [`EnvError::Invalid`].
    pub fn new(
        flags: Connection,
        environment: &Environment,
        counts: impl Fn(&str) -> bool,
    ) -> Result<Self, EnvError> {
        let text = |variable, has_flag: bool| {
            environment
                .get(variable)
                .filter(|_| counts(variable) && !has_flag)
                .map(|text| text.to_string_lossy())
        };
        let path =
            |variable, has_flag| text(variable, has_flag).map(|_| environment.path(variable)).transpose();
        let list = text(ADDR, !flags.addr.is_empty());
        let addresses =
            list.iter().flat_map(|list| list.split(',').map(move |address| parse(ADDR, address, list)));
        let cluster_id = text(CLUSTER_ID, flags.cluster_id.is_some());
        let token_file = path(TOKEN_FILE, flags.token_file.is_some())?;
        // A token file wins over the variable that names a user.
        let has_token = flags.token_file.is_some() || token_file.is_some();
        let variables = Connection {
            addr: addresses.collect::<Result<_, _>>()?,
            cluster_id: cluster_id.map(|id| parse(CLUSTER_ID, &id, &id)).transpose()?,
            token_file,
            user: environment.text(USER).filter(|_| counts(USER) && !has_token),
            password_file: None,
            ca_cert: path(CA_CERT, flags.ca_cert.is_some())?,
            cert: path(CERT, flags.cert.is_some())?,
            cert_key: path(CERT_KEY, flags.cert_key.is_some())?,
        };
        let has_password =
            counts(PASSWORD) && environment.text(PASSWORD_FILE).or(environment.text(PASSWORD)).is_some();
        Ok(Self { flags, variables, parent: Connection::default(), has_password })
    }

    /// Merges the layers, without a context.
    pub fn given(&self) -> Connection {
        self.flags.clone().or(self.variables.clone()).or(self.parent.clone())
    }

    /// Merges the layers, and fills their gaps from the context `name`.
    ///
    /// # Errors
    /// [`ContextError`].
    pub fn over_context(&self, environment: &Environment, name: &str) -> Result<Connection, ContextError> {
        let mut context = environment.contexts()?.get(name)?;
        context.password_file.take_if(|_| self.has_password);
        self.given().over(name, context)
    }
}
