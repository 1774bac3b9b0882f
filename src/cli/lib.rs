//! The commands of the `aspen` binary, which make the client library available to people and scripts.
//!
//! Results go to the standard output, as text or, with `--json`, as JSON. Errors go to the standard error,
//! and the exit code shows the kind of error. `aspen` remembers which cluster answers at each address
//! ([`KnownClusters`]), so that it notices if another cluster answers there later.

mod access;
mod args;
mod authors;
mod backup;
mod bench;
mod catalog;
mod client_files;
mod cluster;
mod colour;
mod connect;
mod context;
mod diff;
mod doctor;
mod du;
mod edit;
mod error;
mod etcdctl;
mod help;
mod hints;
mod history;
mod host;
mod import;
mod job;
mod kv;
mod lease;
pub mod lent;
mod local_node;
mod lock;
mod lost_members;
mod mistakes;
mod names;
mod nodes;
mod outage;
mod outcome;
mod output;
mod parent;
mod password;
mod past;
mod peers;
mod private_output;
mod process;
mod read;
mod rebuilt;
mod register;
mod restore;
mod rotate;
mod secrets;
mod shell;
mod short_help;
mod signals;
mod stored;
mod system;
mod target;
#[cfg(test)]
mod tests;
mod tickets;
mod top;
mod ui;
mod undo;
mod upgrade;
mod usage;
mod users;
mod wait_ready;
mod watch;
mod whoami;

pub use args::{Cli, Command, Globals};
pub use colour::Colours;
pub use error::Exit;
pub use output::Terminal;
pub use process::on_terminal;
pub use shell::Shell;
pub use usage::{parse, parse_with_hints};

use std::pin::Pin;

use self::error::CliError;
use self::hints::Reach;
use self::outage::Outage;
use self::outcome::{OnClosedPipe, Stdout, Writing};
use self::rebuilt::Successor;
use self::target::{Certificates, Target};
use aspen_client::environment::DEFAULT_ADDR;
use aspen_client::token::HttpToken;
use aspen_client::{KnownClusters, KvClient, Login};
use aspen_model::code;
use clap::CommandFactory;

/// Runs one command, prints its results or its error, and returns its exit code.
pub fn run(
    cli: Cli,
    known: Option<KnownClusters>,
    terminal: Terminal<'_>,
) -> Pin<Box<dyn Future<Output = Exit> + '_>> {
    // Return the future as a trait object, so that it is compiled once in this crate, and not again in each
    // binary that calls this function.
    Box::pin(run_command(cli, known, terminal))
}

async fn run_command(mut cli: Cli, known: Option<KnownClusters>, terminal: Terminal<'_>) -> Exit {
    let Terminal { stdin, stdout, stderr, is_interactive, colours, .. } = terminal;
    let on_closed_pipe = OnClosedPipe::of(&cli.command);
    let mut stdout = Stdout { stream: stdout, on_closed_pipe };
    let shows_report = cli.command.prints_report();
    let mut terminal = Terminal { stdin, stdout: &mut stdout, stderr, is_interactive, colours, shows_report };
    let json = cli.globals.json;
    let mistake = mistakes::find(&cli.command).filter(|_| !cli.literal);
    let danger = mistake.or_else(|| private_output::protect(&cli.command));
    if matches!(cli.command, Command::WaitReady { .. }) {
        wait_ready::prefer_local_node(&mut cli.globals);
    }
    let certificates = match &cli.command {
        Command::Import(args) if args.old.is_some() => Certificates::MaybeForSource,
        _ => Certificates::ForCluster,
    };
    let (mut target, resolved) = Target::resolve(&cli.globals, certificates);
    let uses_addresses = cli.command.uses_addresses();
    let reach = Reach::of(&target);
    if json {
        terminal.colours = Colours::OF_JSON;
    }
    // A command that contacts no node needs the context only for the commands that it suggests.
    let unselected =
        resolved.err().filter(|_| uses_addresses).map(|error| CliError::from(error).explain_sources(&target));
    if let Some(error) = unselected.or(danger.map(CliError::from)) {
        terminal.print_error(&error, &reach);
        return error.exit();
    }
    if let Some(note) = target::sources::note_for(&cli, &target) {
        terminal.note(&note);
    }
    // With `--json`, an error must not be preceded by a second JSON document with these warnings. So they are
    // held back, and printed to the standard error only if the command ends without an error.
    let ignored_user = password::ignored_user_warning(&target).filter(|_| cli.command.logs_in());
    let ignored_destination = target.ignored_destination_warning().filter(|_| uses_addresses);
    let warnings: Vec<_> = ignored_user.into_iter().chain(ignored_destination.as_deref()).collect();
    if !json {
        warnings.iter().for_each(|warning| terminal.note(&format!("warning: {warning}")));
    }
    // Remember which token file is used, to explain an error later. With `--user`, the file is ignored and
    // its token is not sent.
    let token_file = target.token_file.clone().filter(|_| target.user.is_none());
    let client = client_for(&cli.command, &mut target, known.clone(), &mut terminal).await;
    let (result, caught) = match client {
        Ok(client) => {
            let writing = Writing::of(&cli.command);
            let command = Box::pin(async {
                let exit = dispatch(cli.command, &target, &client, known.as_ref(), &mut terminal).await?;
                terminal.flush().map(|()| exit)
            });
            writing.supervise(&client, command).await
        }
        Err(error) => (Err(error), None),
    };
    if json && result.is_ok() && !warnings.is_empty() {
        writeln!(terminal.stderr, "{}", serde_json::json!({ "warning": warnings.join("; ") })).ok();
    }
    let result = match result {
        Err(error) => Err(wait_ready::explain(error).await),
        done => done,
    };
    result.unwrap_or_else(|error| {
        if error.is_closed_pipe() && on_closed_pipe == OnClosedPipe::Stop {
            return Exit::Done;
        }
        let error = error
            .explain_rotation(token_file.as_deref())
            .explain_ticket(token_file)
            .explain_local_node(&target);
        let error = if uses_addresses { error.explain_sources(&target) } else { error };
        terminal.print_error(&error, &reach);
        // After Ctrl-C, a shell aborts its script only if the command has died by that signal.
        if let Some(caught) = caught.filter(|caught| caught.is_from_keyboard) {
            caught.die().ok();
        }
        error.exit()
    })
}

/// Builds the client that the command will use, and logs it in if a user was named.
async fn client_for(
    command: &Command,
    target: &mut Target,
    known: Option<KnownClusters>,
    terminal: &mut Terminal<'_>,
) -> Result<KvClient, CliError> {
    // A command that contacts no node never uses its client, so no file of a connection may stop it. It may
    // be about to write that file, as in `aspen ca > ca.pem`.
    if !command.uses_addresses() {
        return Ok(KvClient::builder().address(DEFAULT_ADDR.into()).build()?);
    }
    if command.logs_in() {
        target.login = password::of_user(target)?.map(|(user, password)| Login::new(user, password));
    }
    if let Command::Put(args) = command {
        password::refuse_shared_pipe(target, args)?;
    }
    let token = target.token()?;
    if !terminal.is_json() && token.as_ref().is_some_and(HttpToken::is_quoted) {
        terminal.note("the token in the token file is in quotes, which are sent as part of it");
    }
    let mut client = target.client_with(token, known.clone())?;
    // `aspen register` must start its command during an outage too, so it logs in with its first request.
    if target.login.is_none() || matches!(command, Command::Register(_)) {
        return Ok(client);
    }
    let is_diagnostic = matches!(command, Command::Status | Command::Doctor);
    let warning = match client.log_in().await {
        Ok(Some(_)) => return Ok(client),
        Ok(None) => "warning: authentication is disabled, so the user's password and roles are not checked",
        // The login can fail for lack of a quorum even if authentication is disabled, because a node needs a
        // quorum to confirm that it is disabled. In that case, run `status` and `doctor` without logging in.
        Err(error) if is_diagnostic && matches!(error.code(), code::NO_QUORUM | code::TIMEOUT) => {
            target.login = None;
            client = target.client_with(None, known)?;
            "warning: the cluster cannot check the login now, so the command runs without it"
        }
        Err(error) => return Err(error.into()),
    };
    if !terminal.is_json() {
        terminal.note(warning);
    }
    Ok(client)
}

fn client_of(target: &Target, known: Option<KnownClusters>) -> Result<KvClient, CliError> {
    Ok(target.client_with(target.token()?, known)?)
}

async fn dispatch(
    command: Command,
    target: &Target,
    client: &KvClient,
    known: Option<&KnownClusters>,
    terminal: &mut Terminal<'_>,
) -> Result<Exit, CliError> {
    let outage = Outage::new(target.timeout);
    let addresses = target.addresses();
    let reach = Reach::of(target);
    let successor = Successor { target, known };
    if !terminal.is_json()
        && let Command::Backup(args) = &command
    {
        backup::warn_of_exposed_secrets(terminal, &args.file, &args.source);
    }
    match command {
        Command::Status | Command::Doctor => {
            let exit = match command {
                Command::Status => cluster::status(client, terminal, &reach).await?,
                _ => doctor::run(client, terminal, &reach).await?,
            };
            if exit != Exit::Unavailable {
                Box::pin(context::stale::warn(client, terminal, target)).await;
            }
            Ok(exit)
        }
        Command::Top(args) => top::run(client, terminal, args).await,
        Command::Du(args) => du::run(client, terminal, args).await,
        Command::WaitReady { within, socket } => {
            wait_ready::run(client, terminal, target, within, socket).await
        }
        Command::Upgrade { command } => upgrade::run(client, terminal, command).await,
        Command::Ui(args) => ui::run(client, terminal, target, args).await,
        Command::Get(args) => read::get(client, terminal, args).await,
        Command::Put(args) => kv::put(client, terminal, args).await,
        Command::Edit { key } => Box::pin(edit::run(client, terminal, key)).await,
        Command::Del(args) => kv::del(client, terminal, args).await,
        Command::Range(args) => read::range(client, terminal, &reach, args).await,
        Command::Export(args) => read::export(client, terminal, args).await,
        Command::History(args) => history::run(client, terminal, &reach, args).await,
        Command::Txn(args) => kv::txn(client, terminal, args).await,
        Command::Compact { revision } => kv::compact(client, terminal, revision).await,
        Command::Watch(args) => {
            Box::pin(watch::watch(client, terminal, outage, target.as_parent("watch"), successor, args)).await
        }
        Command::Lock(args) => Box::pin(lock::lock(client, terminal, target.as_parent("lock"), args)).await,
        Command::Locks { prefix } => Box::pin(lock::list::run(client, terminal, prefix)).await,
        Command::Register(args) => {
            Box::pin(register::run(client, terminal, target.as_parent("register"), successor, args)).await
        }
        Command::Elect(args) => lock::elect(client, terminal, args).await,
        Command::Lease(command) => lease::lease(client, terminal, outage, command).await,
        Command::Connect(args) => Box::pin(connect::run(terminal, target.timeout, args)).await,
        Command::Context(command) => Box::pin(context::run(terminal, target, command)).await,
        Command::Whoami => Box::pin(whoami::run(client, terminal, target)).await,
        Command::Client(command) => access::client(client, terminal, target, command).await,
        Command::Ca(args) => secrets::print_ca(terminal, target, &args),
        Command::Token(args) => secrets::print_token(terminal, target, &args),
        Command::User(command) => Box::pin(users::user(client, terminal, command)).await,
        Command::Role(command) => Box::pin(users::role(client, terminal, command)).await,
        Command::Auth(command) => Box::pin(users::auth(client, terminal, command)).await,
        Command::Completion { shell } => print_completion(terminal, shell),
        Command::Audit { limit } => access::audit(client, terminal, limit).await,
        Command::Member(command) => cluster::member(client, terminal, command).await,
        Command::Node(command) => nodes::node(client, terminal, command).await,
        Command::Peer(command) => peers::peer(client, terminal, command).await,
        Command::Init { force } => match &addresses[..] {
            _ if target.cluster_id.is_some() => Err(CliError::NewIdToInit),
            [address] => {
                if !force {
                    cluster::refuse_second_cluster(client, address).await.map_err(CliError::explain_init)?;
                }
                cluster::init(client, known, address, terminal).await.map_err(CliError::explain_init)
            }
            _ => Err(CliError::OneToInit { count: addresses.len() }),
        },
        Command::Ticket { command } => tickets::ticket(client, terminal, command).await,
        Command::Backup(args) if args.check => backup::check(terminal, &args),
        Command::Backup(args) if args.follow => Box::pin(backup::follow::run(client, terminal, &args)).await,
        Command::Backup(args) if args.list => Box::pin(backup::list(terminal, &args)).await,
        Command::Backup(args) => Box::pin(backup::run(client, terminal, args)).await,
        Command::Undo(args) => Box::pin(undo::run(client, terminal, &reach, args)).await,
        Command::Restore(args) => restore::run(client, terminal, &reach, args).await,
        Command::Import(args) if args.old.is_some() => {
            Box::pin(import::import(client, target, terminal, args)).await
        }
        Command::Import(args) => Box::pin(restore::import(client, terminal, &reach, &args)).await,
        Command::Bench(args) => Box::pin(bench::run(client, terminal, target, args)).await,
    }
}

fn print_completion(terminal: &mut Terminal<'_>, shell: clap_complete::Shell) -> Result<Exit, CliError> {
    // Generate the completion script into memory, because the generator panics if a write fails.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "aspen", &mut script);
    terminal.stdout.write_all(&script)?;
    Ok(Exit::Done)
}
