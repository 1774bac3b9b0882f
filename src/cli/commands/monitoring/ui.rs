//! `aspen ui`: opens the web console in a browser, at a member that answers or at a local port ([`proxy`]).
//!
//! Only the URL is passed to the browser, and no credentials, because every user of the machine can read the
//! browser's arguments.

mod admission;
mod proxy;

use std::process::Stdio;
use std::time::Duration;
use std::{env, io};

use aspen_access::peer_uid::ensure_tcp_users_are_known;
use aspen_client::{Address, ClientError, KvClient};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::process::Command;

use self::proxy::Proxy;
use crate::arguments::Globals;
use crate::commands::Reach;
use crate::commands::prelude::*;
use crate::connection::Target;
use crate::terminal::signals::Interrupts;
use crate::{host, system};

/// How long to watch a launched browser for an early failure. If it is still running after this time, it
/// counts as started. A browser that finds no display exits sooner.
const BROWSER_START_TIMEOUT: Duration = Duration::from_secs(1);

const HELP: &str = "\
The URL is that of a reachable member from --addr, and the console asks for a token. With --serve, it is a port on
127.0.0.1 that only your Unix user can use, until Ctrl-C. The console then has this command's CA and login, and
follows a failover. The URL contains no secret. The browser is the command in BROWSER, or xdg-open if there is a
display.";

/// Open the web console in a browser, and print its URL
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct UiArgs {
    /// Print the URL without opening a browser; implied by --json
    #[arg(long)]
    no_open: bool,
    /// Serve the console on this computer until Ctrl-C, with the CA and the login of this command
    #[arg(long)]
    serve: bool,
}

impl Run for UiArgs {
    fn row(&self) -> Row {
        let contact = if self.serve { Contact::LogsIn } else { Contact::Anonymous };
        Row::new(contact, Effect::Ordinary, Output::Data, Writing::Incidental)
    }

    fn adapt(&mut self, globals: &mut Globals) {
        // A browser cannot open the socket of a host's node.
        self.serve |= host::is_lending() && globals.addr.is_empty();
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, reach, .. } = session;
        if self.serve {
            return Box::pin(serve(session, terminal, &self)).await;
        }
        let member = find_member(client, target).await?;
        show(terminal, &format!("{member}/"), &self).await?;
        let has_private_ca = target.ca_cert.is_some() || target.trusted_secrets().is_some();
        let can_serve = ensure_tcp_users_are_known().is_ok();
        if member.has_tls() && has_private_ca && can_serve && !terminal.is_json() {
            terminal.note(&reach.complete(
                "if the browser does not trust this cluster's CA, leave it so, and run `aspen ui --serve`",
            ));
        }
        Ok(Exit::Done)
    }
}

async fn serve(session: &Session, terminal: &mut Terminal<'_>, args: &UiArgs) -> Result<Exit, Failure> {
    let Session { client, target, .. } = session;
    ensure_tcp_users_are_known().map_err(|error| {
        Failure::usage(
            "needs_linux",
            format!("--serve cannot keep other users from its port, because {error}"),
            "run it on Linux. If the node has no TLS, run `aspen ui` without --serve instead",
        )
    })?;
    // Report a wrong address, CA or token here, where it can be corrected. Without credentials a refusal is
    // expected, and the console asks for them.
    let has_credentials = client.log_in().await?.is_some();
    match client.health().await {
        Err(ClientError::Refused { .. }) if !has_credentials => {}
        answer => drop(answer?),
    }
    let ca = target.trusted_ca()?;
    let (proxy, listener) = Proxy::open(client.clone(), Reach::of(target), ca).map_err(|error| {
        Failure::usage(
            "bad_listen",
            format!("cannot open a port for the console on 127.0.0.1: {error}"),
            "check that the loopback interface is up",
        )
    })?;
    let mut interrupts = Interrupts::new()?;
    show(terminal, &proxy.url(), args).await?;
    terminal.remark("serving the console to this Unix user only; press Ctrl-C to stop");
    tokio::select! {
        () = proxy.serve(listener) => {}
        () = interrupts.next() => {}
    }
    Ok(Exit::Done)
}

/// Prints the URL, and opens it in a browser unless the flags forbid that.
async fn show(terminal: &mut Terminal<'_>, url: &str, args: &UiArgs) -> Result<(), Failure> {
    terminal.result(&serde_json::json!({ "url": url }), url)?;
    terminal.flush()?;
    if !args.no_open
        && !terminal.is_json()
        && let Err(reason) = open(url).await
    {
        terminal.note(&format!("{reason}; open the URL in a browser"));
    }
    Ok(())
}

/// Queries all configured addresses concurrently, and returns the address of the first healthy member. If
/// none is healthy, returns any member that responded, because its console can show what is wrong.
async fn find_member(client: &KvClient, target: &Target) -> Result<Address, Failure> {
    let mut answers = FuturesUnordered::new();
    for address in target.addresses() {
        let one = target.only(&address).of_cluster(client.cluster_id());
        let member = one.client(None)?;
        answers.push(async move { (address, member.health().await) });
    }
    let mut answering = None;
    let mut failure = None;
    while let Some((address, answer)) = answers.next().await {
        match answer {
            Ok(health) if health.healthy => return Ok(address),
            Ok(_) | Err(ClientError::Refused { .. }) => answering = answering.or(Some(address)),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    answering.ok_or_else(|| failure.expect("there is at least one address").into())
}

/// Opens `url` in a browser. Tries each command in the colon-separated list `$BROWSER`, and then the
/// desktop's default browser.
async fn open(url: &str) -> Result<(), String> {
    let mut browsers: Vec<_> =
        env::var("BROWSER").unwrap_or_default().split(':').filter_map(shlex::split).collect();
    browsers.extend(system::desktop_opener().map(|program| vec![program.to_owned()]));
    let mut reason = "there is no display, and BROWSER is not set".to_owned();
    for (program, arguments) in browsers.iter().filter_map(|words| words.split_first()) {
        match start(program, arguments, url).await {
            Ok(()) => return Ok(()),
            Err(error) => reason = format!("{program} failed: {error}"),
        }
    }
    Err(reason)
}

async fn start(program: &str, arguments: &[String], url: &str) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(arguments.iter().map(|argument| argument.replace("%s", url)));
    if !arguments.iter().any(|argument| argument.contains("%s")) {
        command.arg(url);
    }
    // Start the browser in its own process group. It outlives this command, and must not get a later Ctrl-C
    // from this terminal.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    match tokio::time::timeout(BROWSER_START_TIMEOUT, command.spawn()?.wait()).await {
        Ok(Ok(status)) if !status.success() => Err(io::Error::other(status.to_string())),
        _ => Ok(()),
    }
}
