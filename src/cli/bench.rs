//! `aspen bench`: puts a cluster under load, and prints its throughput and latency.

mod iroh;

use std::fs::File;
use std::io::{BufWriter, IsTerminal, Write};
use std::sync::Arc;
use std::time::Duration;

use aspen_bench::http::{HttpNodes, HttpTarget};
use aspen_bench::load::{self, Done};
use aspen_bench::report::{Report, write_histograms};
use aspen_bench::{Kind, Plan, Target, cpu};
use aspen_client::{AnyConnector, KvClient};
use indicatif::{ProgressBar, ProgressStyle};
use tokio_util::task::AbortOnDropHandle;

use self::iroh::IrohTarget;
use super::args::BenchArgs;
use super::error::{CliError, Exit};
use super::output::Terminal;

/// Time between two updates of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Puts nodes under load over their HTTP API, or over iroh if `--iroh` names them. Also reports the CPU time
/// of the nodes, which it reads over HTTP.
pub(super) async fn run(
    client: &KvClient,
    terminal: &mut Terminal<'_>,
    target: &crate::target::Target,
    args: BenchArgs,
) -> Result<Exit, CliError> {
    let token = client.log_in().await?;
    let connector = AnyConnector { tcp: target.connector()?, listener_check: target.listener_check() };
    let addresses = target.addresses();
    let nodes = HttpNodes { addresses, connector, token, cluster_id: client.cluster_id() };
    if args.iroh.is_empty() {
        let plan = plan(&args);
        let target = HttpTarget::new(nodes.clone(), plan.connections);
        return measure(target, plan, Some(&nodes), terminal, args).await;
    }
    // Report the nodes' CPU time only if the user named the nodes with `--addr`. The default address may
    // belong to a node that this benchmark does not load.
    let measured = (!target.addr.is_empty()).then_some(&nodes);
    let key_file = args.key_file.as_deref().expect("clap requires --key-file with --iroh");
    let target = IrohTarget::open(key_file, &args.iroh).await?;
    let plan = Plan { connections: args.iroh.len().min(args.clients), ..plan(&args) };
    let ended = measure(target.clone(), plan, measured, terminal, args).await;
    target.close().await;
    ended
}

async fn measure(
    target: impl Target,
    plan: Plan,
    measured: Option<&HttpNodes>,
    terminal: &mut Terminal<'_>,
    args: BenchArgs,
) -> Result<Exit, CliError> {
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
        set.map_err(CliError::Bench)?;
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
    let outcome = outcome.await.map_err(CliError::Bench)?;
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

fn print(terminal: &mut Terminal<'_>, report: &Report) -> Result<(), CliError> {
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
