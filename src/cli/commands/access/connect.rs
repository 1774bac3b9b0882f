//! `aspen connect`: opens a port on this machine that tunnels to the cluster's client API.
//!
//! The command is given a ticket, which grants the client access and lists some cluster members. For each
//! ticket, the command keeps a directory with the client's secret key and the last known members. So the same
//! command line still works after the ticket has expired, and after all members listed in it have been
//! replaced.

use std::fmt::Display;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aspen_access::listener;
use aspen_access::peer_uid::ensure_tcp_users_are_known;
use aspen_client::environment::DEFAULT_ADDR;
use aspen_client::printable::secret_path;
use aspen_model::{TicketId, code};
use aspen_store::files::disk::{RealDisk, replace_file};
use aspen_transport::network::identity::Identity;
use aspen_transport::peer::tunnel::{ClientTicket, LocalUsers, Tunnel, TunnelError, TunnelEvent};

use crate::arguments::home_path;
use crate::commands::prelude::*;
use crate::host;
use crate::terminal::signals::Interrupts;

/// Default timeout of the first connection. Later connections are retried without a limit.
const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);

/// The size limit for `--ticket-file`. It is far more than a ticket needs, to leave space for comments.
const TICKET_FILE_MAX_BYTES: u64 = 1024 * 1024;

/// The name of the file that stores the last known cluster members. The file has the format of a
/// `ClientTicket`, but contains no secret.
const MEMBERS_FILE: &str = "members";

/// The name of the systemd credential that supplies the client's secret key if `--key-file` is not given.
const KEY_CREDENTIAL: &str = "client-key";

const HELP: &str = "\
The tunnel needs no direct route to a node, and fails over to another member. The first run binds the ticket
to a key on this machine, and the same command works from then on. Root and the user who runs the tunnel can use
the port, with the client's permissions.

Examples:
  aspen connect aspenclient… &
  aspen get greeting
  etcdctl --endpoints 127.0.0.1:4600 get greeting";

/// Open a local port that tunnels to the cluster, also through NAT
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct ConnectArgs {
    /// The ticket printed by `aspen client add`; if the key in --key-file is admitted, any node ticket works
    /// too
    #[arg(required_unless_present = "ticket_file")]
    ticket: Option<String>,
    /// Read the ticket from a file, which keeps it out of the process list
    #[arg(long, value_name = "FILE", conflicts_with = "ticket", value_parser = home_path())]
    ticket_file: Option<PathBuf>,
    /// Loopback address to listen on; etcd clients default to 127.0.0.1:2379
    #[arg(long, value_name = "IP:PORT", default_value_t = DEFAULT_ADDR, value_parser = loopback)]
    listen: SocketAddr,
    /// Give the client's permissions to all users of this machine, instead of only to root and this user
    #[arg(long)]
    open_to_local_users: bool,
    /// File of mode 0600 with this client's secret key [default: generated in --state-dir]
    #[arg(long, value_name = "FILE", value_parser = home_path())]
    key_file: Option<PathBuf>,
    /// Directory for the key and the members' addresses [default: ~/.local/state/aspen/connect]
    #[arg(long, value_name = "DIR", value_parser = home_path())]
    state_dir: Option<PathBuf>,
}

fn loopback(text: &str) -> Result<SocketAddr, String> {
    let addr: SocketAddr = text.parse().map_err(|_| "expected IP:PORT, such as 127.0.0.1:2379")?;
    if !addr.ip().to_canonical().is_loopback() {
        return Err("expected a loopback address, because this port requires no token".to_owned());
    }
    Ok(addr)
}

impl Run for ConnectArgs {
    fn row(&self) -> Row {
        Row::new(Contact::None, Effect::Ordinary, Output::Data, Writing::Once)
    }

    async fn run(mut self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let credential = credentials_dir().map(|dir| dir.join(KEY_CREDENTIAL)).filter(|path| path.exists());
        self.key_file = self.key_file.or(credential);
        let mut ticket = read_ticket(&self)?;
        let users = local_users(&self)?;
        let dir = state_dir(&self, &ticket)?;
        let (identity, _lock) = lock_key(&self, &dir)?;
        recall_members(&dir, &mut ticket);
        aspen_access::open_files::raise_limit();
        let not_opened = |error: io::Error| {
            let advice = match error.kind() {
                io::ErrorKind::AddrNotAvailable => {
                    "this machine does not have that address; choose another with --listen"
                }
                _ => "choose another port with --listen 127.0.0.1:PORT",
            };
            Failure::usage("bad_listen", format!("cannot listen on {}: {error}", self.listen), advice)
        };
        let listener = listener::listen(self.listen).map_err(not_opened)?;
        let url = format!("http://{}", listener.local_addr().map_err(not_opened)?);
        let failed = |error| tunnel_failure(&error, &identity);
        let mut tunnel =
            Tunnel::open(identity.secret_key().clone(), ticket, listener, users).await.map_err(failed)?;
        let mut interrupts = Interrupts::new()?;
        let mut report_event = |event| match event {
            TunnelEvent::Connected(node_id) => {
                let printed = terminal.result(
                    &serde_json::json!({ "url": url, "node_id": node_id }),
                    &format!("{url} is connected to the cluster through node {node_id}"),
                );
                // Ignore a printing error, so that the tunnel keeps running if the standard output is closed.
                printed.and_then(|()| terminal.flush()).ok();
                aspen_access::notify_socket::send(&[sd_notify::NotifyState::Ready]).ok();
            }
            TunnelEvent::Lost(node_id, reason) => {
                terminal.note(&format!("node {node_id}: {reason}; trying another member"));
            }
            TunnelEvent::LostPrevious(node_id, reason) => {
                terminal.note(&format!(
                    "node {node_id}: {reason}; closing the connections that had stayed there"
                ));
            }
            TunnelEvent::Unreachable(reasons) => {
                terminal.note(&format!("no member can be reached ({reasons}); still trying"));
            }
            TunnelEvent::Full(count) => {
                terminal.note(&format!("all {count} connections are in use; new ones wait until some close"));
            }
            TunnelEvent::Refused(user) => {
                terminal.note(&format!(
                    "closed the connection of {user}; to give all users of this machine the client's permissions, \
                     pass --open-to-local-users (on NixOS, set services.aspen.connect.openToLocalUsers)"
                ));
            }
            TunnelEvent::Members(members) => {
                let text = members.to_string();
                if let Err(error) = replace_file(&RealDisk, &dir.join(MEMBERS_FILE), text.as_bytes()) {
                    terminal.note_with_names(&format!(
                        "cannot save the member list in {}: {error}",
                        dir.display()
                    ));
                }
            }
        };
        let ended = tokio::select! {
            error = tunnel.run(session.target.timeout.unwrap_or(FIRST_CONNECTION_TIMEOUT), &mut report_event) => Err(failed(error)),
            () = interrupts.next() => Ok(Exit::Done),
        };
        tunnel.close().await;
        ended
    }
}

fn local_users(args: &ConnectArgs) -> Result<LocalUsers, Failure> {
    if args.open_to_local_users {
        return Ok(LocalUsers::All);
    }
    ensure_tcp_users_are_known().map_err(|error| {
        Failure::usage(
            "bad_listen",
            format!("cannot keep other users of this machine from the tunnel's port: {error}"),
            "pass --open-to-local-users, if all users of this machine may have the client's permissions",
        )
    })?;
    Ok(LocalUsers::RootAndOwn)
}

fn credentials_dir() -> Option<PathBuf> {
    std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from)
}

fn read_ticket(args: &ConnectArgs) -> Result<ClientTicket, Failure> {
    let advice = "use the ticket that `aspen client add NAME` prints on a member";
    let text = match &args.ticket_file {
        Some(path) => aspen_client::text::read(path, TICKET_FILE_MAX_BYTES).map_err(|error| {
            Failure::usage("bad_ticket", format!("cannot read {}: {error}", secret_path(path)), advice)
        })?,
        None => args.ticket.clone().expect("clap asks for a ticket or its file"),
    };
    text.parse().map_err(|error| Failure::usage("bad_ticket", error, advice))
}

/// Creates the directory in which `aspen connect` keeps the client's secret key and the last known cluster
/// members for `ticket`. Returns its path.
fn state_dir(args: &ConnectArgs, ticket: &ClientTicket) -> Result<PathBuf, Failure> {
    let name = match (&ticket.secret, &args.key_file) {
        (Some(secret), _) => TicketId::of(&secret.hash()).to_string(),
        (None, Some(_)) => ticket.members[0].info.public_key.short(),
        (None, None) => {
            return Err(unusable_key(
                "this ticket works only with a key that the cluster already admits, but no key was given",
            ));
        }
    };
    let root = args.state_dir.clone().or_else(|| Some(aspen_client::state_home()?.join("connect")));
    let path = root
        .ok_or_else(|| unusable_state("there is no home directory in which to store the client's key"))?
        .join(name);
    match DirBuilder::new().recursive(true).mode(0o700).create(&path) {
        Ok(()) => Ok(path),
        Err(error) => Err(unusable_state(&format!("cannot use {}: {error}", path.display()))),
    }
}

/// Reads or generates the client's secret key, and locks the key file. The lock keeps a second process from
/// using the same key, because the two would close each other's connections.
fn lock_key(args: &ConnectArgs, dir: &Path) -> Result<(Identity, File), Failure> {
    let credentials = credentials_dir().filter(|_| args.key_file.is_some());
    let identity =
        Identity::resolve(dir, args.key_file.as_deref(), credentials.as_deref()).map_err(unusable_key)?;
    let path = identity.path().to_owned();
    let file = File::open(&path)
        .map_err(|error| unusable_state(&format!("cannot use {}: {error}", path.display())))?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(Failure::usage(
            "already_running",
            format!(
                "another `{} connect` is already running with the key in {}",
                host::command_name(),
                path.display()
            ),
            "use the port of the running tunnel, or stop it first",
        )),
        // Continue if locking fails with an I/O error, because some file systems do not support locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok((identity, file)),
    }
}

/// Adds to `ticket` the members and addresses that the previous run of `aspen connect` saved in `dir`.
fn recall_members(dir: &Path, ticket: &mut ClientTicket) {
    let saved =
        fs::read_to_string(dir.join(MEMBERS_FILE)).ok().and_then(|text| text.parse::<ClientTicket>().ok());
    let Some(ClientTicket { mut members, .. }) = saved else { return };
    for given in ticket.members.drain(..) {
        match members.iter_mut().find(|known| known.info.public_key == given.info.public_key) {
            Some(known) => {
                known.info.addresses.extend(given.info.addresses);
                known.info.relay_url = known.info.relay_url.take().or(given.info.relay_url);
            }
            None => members.push(given),
        }
    }
    ticket.members = members;
}

fn unusable_state(message: &str) -> Failure {
    Failure::usage("bad_state_dir", message, "pass a writable directory with --state-dir")
}

pub(crate) fn unusable_key(reason: impl Display) -> Failure {
    Failure::usage(
        "bad_key",
        reason,
        "pass an admitted key with --key-file, or get a ticket from `aspen client add NAME`",
    )
}

/// The failure of a tunnel of the client with this `identity`.
pub(crate) fn tunnel_failure(error: &TunnelError, identity: &Identity) -> Failure {
    let message = format!("{error}; this client's key is {}", identity.public_key());
    let failure = match error {
        TunnelError::Refused(_) => Failure::refused(
            code::NOT_ADMITTED,
            message,
            "get a new ticket from `aspen client add NAME` on a member; each machine needs its own",
        ),
        TunnelError::Recovered(_) => Failure::unavailable(
            "other_cluster",
            message,
            "a client ticket names its cluster, so revoke this client on the recovered node, and get a new ticket there from `aspen client add NAME`. With a node ticket, just start the tunnel again",
        ),
        _ => Failure::unavailable(
            "unreachable",
            message,
            "check that the nodes are running, and that this machine can reach their relay (--iroh-relay) or their UDP port. A cluster's own relay also ignores clients with a revoked key or an expired ticket",
        ),
    };
    failure.quoting(error.to_string())
}
