//! The `aspen-node` binary. It parses the flags, loads the configuration, sets up logging, and runs the node
//! until a signal or an error stops it. Its subcommands generate a key, or work on a stopped node's data
//! directory.

#![deny(missing_docs)]

use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{self, ExitCode};

use aspen_access::open_files;
use aspen_client::home;
use aspen_node::config::etcd::advice;
use aspen_node::config::flags::{DataDirFlags, Flags};
use aspen_node::config::{Config, Loaded, Sources, configured_data_dir, validate_peer};
use aspen_node::offline::Host;
use aspen_node::offline::command::{FAILED, Program, REFUSED, print_result, shown};
use aspen_node::os::signals::{Signals, Stop};
use aspen_node::os::{malloc, systemd};
use aspen_node::{Banner, HostContext, NodeError, NodeRuntime, SettingsSource, check_start, logging};
use aspen_transport::network::endpoint::netwatch;
use tokio::sync::watch;

const PROGRAM: Program = Program { name: "aspen-node", host: Host::AspenNode, reword: str::to_owned };

/// The environment variable in which a failed node passes its error to the new process, when it restarts
/// itself by executing this binary again. If it is set, the new process checks the data directory.
const FAILURE_VARIABLE: &str = "_ASPEN_FAILURE";

fn main() -> ExitCode {
    let refusals = advice::refusals(std::env::args_os().skip(1));
    if !refusals.is_empty() {
        refusals.into_iter().for_each(|refusal| PROGRAM.print_error(&refusal));
        return ExitCode::from(REFUSED);
    }
    let flags: Flags = aspen_cli::parse();
    if let Some(command) = &flags.command {
        return PROGRAM.run(command, data_dir).into();
    }
    Signals::defer_reload();
    let loaded = match load(&flags) {
        Ok(loaded) => loaded,
        Err(error) => return PROGRAM.fail(&error, REFUSED).into(),
    };
    if flags.print_config || flags.check_config {
        for warning in loaded.warning().into_iter().chain(loaded.config.warnings()) {
            PROGRAM.print_error(&warning);
        }
        if flags.check_config {
            match check_start(&loaded.config) {
                Ok(warnings) => warnings.into_iter().for_each(|text| PROGRAM.print_error(&text)),
                Err(error) => return PROGRAM.fail(&error, REFUSED).into(),
            }
        }
        return print_result(&if flags.print_config { loaded.render() } else { loaded.summary() }).into();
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
    malloc::trim_after_bursts();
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
