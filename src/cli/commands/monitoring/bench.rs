//! `aspen bench`: puts a cluster under load, and prints its throughput and latency.

mod iroh;

use std::fs::File;
use std::io::{BufWriter, IsTerminal, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use aspen_bench::http::{HttpNodes, HttpTarget};
use aspen_bench::load::{self, CLIENTS_MAX_COUNT, Done};
use aspen_bench::plan::KEY_NUMBER_BYTES;
use aspen_bench::report::{Report, write_histograms};
use aspen_bench::{Kind, Mix, OperationError, Plan, Target, cpu};
use aspen_client::AnyConnector;
use aspen_model::limits;
use aspen_transport::ticket::node::NodeTicket;
use bytesize::ByteSize;
use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::task::AbortOnDropHandle;

use self::iroh::IrohTarget;
use crate::arguments::{duration, home_path};
use crate::commands::prelude::*;

/// Time between two updates of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

const HELP: &str = "\
The benchmark writes keys under --key-prefix and does not delete them. Each client has one request in flight.
Clients are spread over the connections, and connections over the addresses of --addr. A connection carries one
request at a time.

Examples:
  aspen bench --clients 64
  aspen bench --mix put=10,get=90 --value-size 4096 --duration 30
  aspen bench --rate 1000 --histogram latency.hlog --json";

/// Benchmark the nodes at --addr: measure throughput and latency
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub(crate) struct BenchArgs {
    /// Number of clients, each with one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clients)]
    clients: usize,
    /// Number of connections that the clients share [default: one per client; with --iroh, always one per
    /// node]
    #[arg(long, value_name = "COUNT", value_parser = clients)]
    connections: Option<usize>,
    /// Comma-separated tickets of the nodes to benchmark over iroh instead of HTTP
    #[arg(long, value_name = "TICKET,...", value_delimiter = ',', requires = "key_file")]
    iroh: Vec<NodeTicket>,
    /// File of mode 0600 with a secret key that the nodes admit (--client-key)
    #[arg(long, value_name = "FILE", requires = "iroh", value_parser = home_path())]
    key_file: Option<PathBuf>,
    /// Relative shares of the operations put, get, stale-get, range and txn
    #[arg(long, value_name = "KIND=SHARE,...", default_value = "put=100")]
    mix: Mix,
    /// Size of each value in bytes, or with a unit such as 4KiB
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = value_bytes)]
    value_size: usize,
    /// Number of distinct keys
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    keys: u64,
    /// Prefix of the keys
    #[arg(long, value_name = "PREFIX", default_value = "bench/", value_parser = key_prefix)]
    key_prefix: String,
    /// How long to measure
    #[arg(long, value_name = "TIME", default_value = "10", value_parser = duration::wait)]
    duration: Duration,
    /// Time under load before measuring begins; 0 for none
    #[arg(long, value_name = "TIME", default_value = "2", value_parser = duration::wait_or_zero)]
    warmup: Duration,
    /// Total operations per second; latency then counts from each operation's scheduled start [default:
    /// unlimited]
    #[arg(long, value_name = "OPS", value_parser = rate)]
    rate: Option<f64>,
    /// Write every key once before the benchmark; this is the default if the mix has reads
    #[arg(long)]
    preload: bool,
    /// Skip the preload, and read the keys that already exist
    #[arg(long, conflicts_with = "preload")]
    no_preload: bool,
    /// Write the latencies to this file as an HDR histogram log
    #[arg(long, value_name = "FILE")]
    histogram: Option<PathBuf>,
    /// Seed of the random number generator [default: the current time]
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,
}

fn clients(text: &str) -> Result<usize, String> {
    let max = CLIENTS_MAX_COUNT;
    text.parse()
        .ok()
        .filter(|count| (1..=max).contains(count))
        .ok_or(format!("expected a number from 1 to {max}"))
}

fn value_bytes(text: &str) -> Result<usize, String> {
    let max = limits::VALUE_MAX_BYTES;
    let size = text.parse::<ByteSize>().ok().filter(|_| text.ends_with("iB"));
    let bytes = text.parse().ok().or_else(|| usize::try_from(size?.0).ok());
    bytes
        .filter(|bytes| *bytes <= max)
        .ok_or(format!("expected a number from 0 to {max}, or a size such as 4KiB"))
}

fn key_prefix(text: &str) -> Result<String, String> {
    let max = limits::KEY_MAX_BYTES - KEY_NUMBER_BYTES;
    if text.len() > max { Err(format!("expected at most {max} bytes")) } else { Ok(text.to_owned()) }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.001..=10_000_000.0).contains(rate));
    rate.ok_or_else(|| "expected a number of operations per second, such as 1000".to_owned())
}

impl Run for BenchArgs {
    fn row(&self) -> Row {
        Row::new(Contact::LogsIn, Effect::Ordinary, Output::Data, Writing::Incidental)
    }

    async fn run(self, session: &Session, terminal: &mut Terminal<'_>) -> Result<Exit, Failure> {
        let Session { client, target, .. } = session;
        let token = client.log_in().await?;
        let connector = AnyConnector { tcp: target.connector()?, listener_check: target.listener_check() };
        let addresses = target.addresses();
        let nodes = HttpNodes { addresses, connector, token, cluster_id: client.cluster_id() };
        if self.iroh.is_empty() {
            let plan = plan(&self);
            let target = HttpTarget::new(nodes.clone(), plan.connections);
            return measure(target, plan, Some(&nodes), terminal, self).await;
        }
        // Report the nodes' CPU time only if the user named the nodes with `--addr`. The default address may
        // belong to a node that this benchmark does not load.
        let measured = (!target.addr.is_empty()).then_some(&nodes);
        let key_file = self.key_file.as_deref().expect("clap requires --key-file with --iroh");
        let target = IrohTarget::open(key_file, &self.iroh).await?;
        let plan = Plan { connections: self.iroh.len().min(self.clients), ..plan(&self) };
        let ended = measure(target.clone(), plan, measured, terminal, self).await;
        target.close().await;
        ended
    }
}

async fn measure(
    target: impl Target,
    plan: Plan,
    measured: Option<&HttpNodes>,
    terminal: &mut Terminal<'_>,
    args: BenchArgs,
) -> Result<Exit, Failure> {
    let histogram = args.histogram.as_ref().map(|path| File::create(path).map(BufWriter::new));
    let histogram = histogram.transpose().map_err(|source| aspen_backup::Error::OutputFile {
        path: args.histogram.clone().unwrap_or_default(),
        source,
    })?;
    let target = Arc::new(target);
    let done = Arc::new(Done::default());
    if args.preload || plan.mix.reads() && !args.no_preload {
        let bar = show_progress("preload", plan.keys, &done, |done| done);
        let set = load::preload(target.clone(), &plan, done.clone()).await;
        drop(bar);
        set.map_err(no_load)?;
    }

    let done = Arc::new(Done::default());
    let total_time = plan.warmup + plan.duration;
    let began = tokio::time::Instant::now();
    let bar =
        show_progress("load", u64::try_from(total_time.as_millis()).unwrap_or(u64::MAX), &done, move |_| {
            u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX)
        });
    let (mut cpu_from, mut cpu_to) = (None, None);
    let outcome = load::run(
        target,
        &plan,
        done,
        async || cpu_from = used_s(measured).await,
        async || cpu_to = used_s(measured).await,
    );
    let outcome = outcome.await.map_err(no_load)?;
    drop(bar);

    let server_cpu_s = cpu_from.zip(cpu_to).map(|(from, to)| to - from);
    let report = Report::new(&plan, &outcome, server_cpu_s);
    if let Some(mut file) = histogram {
        write_histograms(&outcome, &mut file)?;
        file.flush()?;
    }
    terminal.json_or(&report, |terminal| print(terminal, &report))?;
    Ok(if report.errors > 0 { Exit::Unavailable } else { Exit::Done })
}

async fn used_s(nodes: Option<&HttpNodes>) -> Option<f64> {
    cpu::used_s(nodes?).await.ok()
}

fn plan(args: &BenchArgs) -> Plan {
    Plan {
        clients: args.clients,
        connections: args.connections.unwrap_or(args.clients).min(args.clients),
        mix: args.mix.clone(),
        value_bytes: args.value_size,
        keys: args.keys,
        key_prefix: args.key_prefix.clone(),
        warmup: args.warmup,
        duration: args.duration,
        rate: args.rate,
        seed: args.seed.unwrap_or(aspen_model::clock::now_ms() / 1_000),
    }
}

/// Shows a progress bar until the returned handle is dropped, if the standard error is a terminal.
fn show_progress(
    what: &'static str,
    length: u64,
    done: &Arc<Done>,
    position: impl Fn(u64) -> u64 + Send + 'static,
) -> Option<AbortOnDropHandle<()>> {
    if !std::io::stderr().is_terminal() {
        return None;
    }
    let bar = ProgressBar::new(length);
    let style = ProgressStyle::with_template("{prefix:8} {bar:40} {percent:>3} %  {msg}");
    bar.set_style(style.expect("the template is valid"));
    bar.set_prefix(what);
    let done = done.clone();
    let task = async move {
        let began = tokio::time::Instant::now();
        loop {
            let count = done.count();
            bar.set_position(position(count));
            let per_s = count as f64 / began.elapsed().as_secs_f64().max(0.001);
            bar.set_message(format!("{count} operations, {per_s:.0}/s"));
            tokio::time::sleep(PROGRESS_INTERVAL).await;
        }
    };
    Some(AbortOnDropHandle::new(tokio::spawn(task)))
}

fn print(terminal: &mut Terminal<'_>, report: &Report) -> Result<(), Failure> {
    terminal.line(&format!(
        "{} clients on {} connections, {}, values of {} B, {} keys, {:.1} s",
        report.clients, report.connections, report.mix, report.value_bytes, report.keys, report.measured_s
    ))?;
    let header = ["OPERATION", "OPS/S", "P50 MS", "P99 MS", "P99.9 MS", "MAX MS", "ERRORS"];
    let rows = report.kinds.iter().map(|kind| {
        let ms = |ms: f64| format!("{ms:.2}");
        vec![
            Kind::name(kind.kind).to_owned(),
            format!("{:.0}", kind.ops_per_s),
            ms(kind.p50_ms),
            ms(kind.p99_ms),
            ms(kind.p999_ms),
            ms(kind.max_ms),
            kind.errors.to_string(),
        ]
    });
    terminal.table(&header, rows)?;
    if report.not_sent > 0 {
        let count = report.not_sent;
        terminal.line(&format!(
            "{count} scheduled operations were not sent before the end; the latencies include their waiting time"
        ))?;
    }
    if let Some(cpu_us) = report.server_cpu_us_per_op {
        terminal
            .line(&format!("{cpu_us:.1} µs of CPU time per operation, summed over the nodes at --addr"))?;
    }
    if let Some(error) = &report.first_error {
        terminal.line(&format!("first error: {error}"))?;
    }
    Ok(())
}

fn no_load(error: OperationError) -> Failure {
    Failure::unavailable(
        "no_load",
        format!("the benchmark failed: {error}"),
        "check with `aspen status` that the nodes are serving and accept this client",
    )
}
