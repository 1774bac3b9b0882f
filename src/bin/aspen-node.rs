//! The `aspen-node` binary. It parses the flags, loads the configuration, sets up logging, and runs the node
//! until a signal or an error stops it. Its subcommands generate a key, or work on a stopped node's data
//! directory.

#![deny(missing_docs)]

use std::io::{IsTerminal, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};

use aspen_access::open_files;
use aspen_client::{home, printable};
use aspen_node::config::etcd::advice;
use aspen_node::config::flags::{Command, DataDirFlags, Flags};
use aspen_node::config::{Config, Loaded, Sources, configured_data_dir, validate_peer};
use aspen_node::os::signals::{Signals, Stop};
use aspen_node::os::{malloc, systemd};
use aspen_node::{
    Banner, HostContext, NodeError, NodeRuntime, SettingsSource, check_start, identity, logging, offline,
};
use aspen_transport::network::endpoint::netwatch;
use tokio::sync::watch;

const FAILED: u8 = 1;

/// The exit code for failures that a restart cannot fix, such as invalid flags or settings, or a lost data
/// directory. The service manager must not restart a node that exits with this code.
const REFUSED: u8 = 2;

/// The environment variable in which a failed node passes its error to the new process, when it restarts
/// itself by executing this binary again. If it is set, the new process checks the data directory.
const FAILURE_VARIABLE: &str = "_ASPEN_FAILURE";

fn main() -> ExitCode {
    let refusals = advice::refusals(std::env::args_os().skip(1));
    if !refusals.is_empty() {
        refusals.into_iter().for_each(|refusal| print_error(&anyhow::Error::msg(refusal)));
        return ExitCode::from(REFUSED);
    }
    let flags: Flags = aspen_cli::parse();
    match &flags.command {
        Some(Command::Keygen { out }) => return keygen(&home::expand(out.clone())),
        Some(Command::Verify { data_dir, json }) => {
            return run_offline(data_dir, |dir| offline::verify(dir, *json));
        }
        Some(Command::Repair { data_dir, dry_run }) => {
            return run_offline(data_dir, |dir| offline::repair(dir, *dry_run));
        }
        Some(Command::Recover { data_dir, yes }) => {
            return run_offline(data_dir, |dir| offline::recover(dir, *yes));
        }
        Some(Command::Resume { data_dir }) => {
            return run_offline(data_dir, offline::resume);
        }
        None => {}
    }
    Signals::defer_reload();
    let loaded = match load(&flags) {
        Ok(loaded) => loaded,
        Err(error) => {
            print_error(&error);
            return ExitCode::from(REFUSED);
        }
    };
    if flags.print_config || flags.check_config {
        for warning in loaded.warning().into_iter().chain(loaded.config.warnings()) {
            print_error(&anyhow::Error::msg(warning));
        }
        if flags.check_config {
            match check_start(&loaded.config) {
                Ok(warnings) => warnings.into_iter().for_each(|text| print_error(&anyhow::Error::msg(text))),
                Err(error) => {
                    print_error(&error.into());
                    return ExitCode::from(REFUSED);
                }
            }
        }
        return print_result(&if flags.print_config { loaded.render() } else { loaded.summary() });
    }
    // Record whether all configured TLS files exist and are not empty. A missing or empty file may still be
    // written later, for example by an ACME client. So in that case, a TLS error gets an exit code that
    // allows an automatic restart.
    let tls_files = [&loaded.config.tls_cert, &loaded.config.tls_key, &loaded.config.client_ca];
    let has_tls_files = tls_files
        .into_iter()
        .flatten()
        .all(|path| std::fs::File::open(path).and_then(|file| file.metadata()).is_ok_and(|it| it.len() > 0));
    let exit = match run(flags, loaded) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Flush the queued log messages first, because a full queue would drop the error that is logged
            // next.
            logging::flush();
            // Logging only the outermost error is enough, because each error's message includes its cause.
            tracing::error!("the node exits: {error}");
            let is_final = |error: &NodeError| match error {
                NodeError::Tls(_) => has_tls_files,
                error => error.needs_operator(),
            };
            let code = if error.downcast_ref().is_some_and(is_final) { REFUSED } else { FAILED };
            ExitCode::from(code)
        }
    };
    logging::flush();
    exit
}

fn load(flags: &Flags) -> anyhow::Result<Loaded> {
    Ok(Config::load(&Sources { flags, environment: std::env::vars_os().collect(), validate_peer })?)
}

fn keygen(out: &Path) -> ExitCode {
    match identity::keygen(out) {
        Ok(public_key) => print_result(&public_key.to_string()),
        Err(error) => {
            print_error(&error.into());
            ExitCode::FAILURE
        }
    }
}

fn data_dir(flags: &DataDirFlags) -> anyhow::Result<PathBuf> {
    let default = PathBuf::from("./aspen-data");
    let (None, Some(file)) = (&flags.data_dir, &flags.config) else {
        return Ok(flags.data_dir.clone().unwrap_or(default));
    };
    let environment: Vec<_> = std::env::vars_os().collect();
    match configured_data_dir(&home::expand(file.clone()), &environment)? {
        Some(dir) => Ok(dir),
        None if default.exists() => Ok(default),
        None => anyhow::bail!(
            "{} sets no data_dir, and ./aspen-data does not exist. Pass --data-dir, which is /var/lib/private/aspen for the systemd unit",
            file.display()
        ),
    }
}

/// Runs an operation on a stopped node's directory, and prints its result.
fn run_offline(
    flags: &DataDirFlags,
    operation: impl FnOnce(&Path) -> Result<offline::Outcome, offline::OfflineError>,
) -> ExitCode {
    let dir = match data_dir(flags) {
        Ok(dir) => home::expand(dir),
        Err(error) => {
            print_error(&error);
            return ExitCode::from(REFUSED);
        }
    };
    match operation(&dir) {
        Ok(offline::Outcome { text, is_healthy }) => match print_result(&text) {
            ExitCode::SUCCESS if !is_healthy => ExitCode::FAILURE,
            printed => printed,
        },
        Err(error) => {
            let code = if error.is_refusal() { ExitCode::from(REFUSED) } else { ExitCode::FAILURE };
            print_error(&error.into());
            code
        }
    }
}

fn run(flags: Flags, settings: Loaded) -> anyhow::Result<()> {
    let signals = Signals::block()?;
    let config = &settings.config;
    let journal_stream = std::env::var("JOURNAL_STREAM").ok();
    let logs = logging::init(config.log_format, &config.log_filter, journal_stream.as_deref())?;
    for warning in settings.warning().into_iter().chain(config.warnings()) {
        tracing::warn!("{warning}");
    }
    malloc::limit_heaps(config.memory_limit_bytes);
    open_files::raise_limit();
    systemd::speak_for_process();
    netdev::show_only(netwatch::configure_node(&config.relay(), config.networks(), config.iroh_addr.ip()));
    let runtime = NodeRuntime::on_this_thread(config)?;
    // Look up the binary's path now, for a later restart, because a package upgrade may replace the file
    // while the node runs.
    let program = std::env::current_exe();
    let stop = Stop::default();
    let source = SettingsSource::new(move || load(&flags));
    let entered = runtime.enter();
    signals.follow(stop.clone(), source.asked.clone())?;
    drop(entered);
    let failure = std::env::var(FAILURE_VARIABLE).ok();
    let stage = watch::Sender::default();
    let result = runtime.run(HostContext { logs, announce, stage, stop, settings, source, failure });
    let failure = match &result {
        Err(NodeError::Restart(_)) => None,
        Err(NodeError::Examine(failure)) => Some(failure.to_string()),
        _ => return Ok(result?),
    };
    let error = program.map_or_else(|error| error, |program| execute_again(&program, failure.as_ref()));
    tracing::warn!("cannot execute this program again: {error}");
    Ok(result?)
}

/// Restarts the node by executing `program` in place of this process, so the process ID stays the same.
/// Returns only if that fails.
fn execute_again(program: &Path, failure: Option<&String>) -> std::io::Error {
    systemd::reloading();
    logging::flush();
    // Unblock the signals if an upgrade has replaced the binary, because the new build may not expect to
    // start with blocked signals. An upgrade is detected by the kernel no longer reporting `program` as this
    // process's executable.
    if !std::env::current_exe().is_ok_and(|running| running == program) {
        Signals::unblock();
    }
    let mut arguments = std::env::args_os();
    let mut command = process::Command::new(program);
    command.arg0(arguments.next().unwrap_or_default()).args(arguments).env_remove(FAILURE_VARIABLE);
    command.envs(failure.map(|failure| (FAILURE_VARIABLE, failure))).exec()
}

fn announce(banner: &Banner) {
    // Ignore a write error. The parent process may have closed the node's standard output, which is no reason
    // to stop.
    write!(std::io::stdout().lock(), "{}", shown(banner)).ok();
    tracing::info!(node_id = %banner.peer.node_id, http_addr = %banner.http_addr, "the node is up: {}", banner.status.detail);
}

fn print_result(text: &str) -> ExitCode {
    let text = if std::io::stdout().is_terminal() { printable::lines(text) } else { text.to_owned() };
    match writeln!(std::io::stdout().lock(), "{}", text.trim_end()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn print_error(error: &anyhow::Error) {
    writeln!(std::io::stderr().lock(), "aspen-node: {}", shown(error)).ok();
}

/// Makes a message safe to print outside the log, by hiding passwords and control characters. Line breaks are
/// kept.
fn shown(message: &impl ToString) -> String {
    printable::lines(&printable::without_passwords(&printable::without_passwords_of_arguments(
        &message.to_string(),
    )))
}
