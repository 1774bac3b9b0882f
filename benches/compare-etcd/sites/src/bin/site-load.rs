//! The clients at one site, for Aspen and etcd alike. The scenarios in `tests/e2e/across-sites` run it, and
//! read its lines of JSON.

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, ensure};
use clap::{Args, Parser, Subcommand, ValueEnum};
use etcd_client::{Certificate, Client, ConnectOptions, LeaseKeepAliveStream, LeaseKeeper, TlsOptions};
use site_programs::values::Values;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, sleep, timeout, timeout_at};

/// Clients share connections, as the requests of real programs do.
const CLIENTS_PER_CONNECTION: usize = 64;
/// No lease expires during a measurement.
const LEASE_TTL_S: i64 = 600;
/// The limit of a request that prepares a measurement.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);
/// A client whose requests fail at once must not take a processor.
const ERROR_PAUSE: Duration = Duration::from_millis(50);
const FILL_CLIENTS: usize = 64;

#[derive(Parser)]
struct Arguments {
    #[arg(long, default_value = "http://127.0.0.1:4600")]
    endpoint: String,
    /// Use TLS with the file ca.pem in this directory, and log in as `app` with the file token as the
    /// password.
    #[arg(long)]
    credentials: Option<PathBuf>,
    /// The start of all keys.
    #[arg(long)]
    prefix: String,
    #[arg(long, default_value_t = 256)]
    value_bytes: usize,
    /// A file of real values to write instead of random bytes, with one in base64 on each line.
    #[arg(long)]
    values: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
}

impl Arguments {
    async fn connect(&self) -> anyhow::Result<Client> {
        let mut options = ConnectOptions::new();
        if let Some(dir) = &self.credentials {
            let ca = Certificate::from_pem(std::fs::read(dir.join("ca.pem"))?);
            let token = std::fs::read_to_string(dir.join("token"))?;
            options = options.with_tls(TlsOptions::new().ca_certificate(ca)).with_user("app", token.trim());
        }
        Ok(Client::connect([&self.endpoint], Some(options)).await?)
    }
}

#[derive(Subcommand)]
enum Command {
    /// Repeats one kind of request, and prints the rate and the latencies.
    Measure(Load),
    /// Puts a new key at each interval, without waiting for earlier puts, and prints the acknowledged ones.
    Write {
        #[arg(long)]
        interval_ms: u64,
        #[arg(long)]
        timeout_ms: u64,
    },
    /// Puts this many keys.
    Fill { count: usize },
}

#[derive(Args, Clone, Copy)]
struct Load {
    kind: Kind,
    #[arg(long)]
    clients: usize,
    /// The mean of a client's random pauses, which keep the clients from falling into step.
    #[arg(long, default_value_t = 0)]
    pause_ms: u64,
    #[arg(long)]
    warm_up_ms: u64,
    #[arg(long)]
    duration_ms: u64,
}

#[derive(Clone, Copy, ValueEnum)]
enum Kind {
    Put,
    Get,
    Renew,
}

/// The request that one client repeats.
enum Request {
    Put(String, Values),
    Get(String),
    Renew(Box<(LeaseKeeper, LeaseKeepAliveStream)>),
}

impl Request {
    async fn prepare(kind: Kind, client: &mut Client, key: String, values: Values) -> anyhow::Result<Self> {
        Ok(match kind {
            Kind::Put => Self::Put(key, values),
            Kind::Get => {
                client.put(key.as_str(), values.get(0), None).await?;
                Self::Get(key)
            }
            Kind::Renew => {
                let lease = client.lease_grant(LEASE_TTL_S, None).await?.id();
                Self::Renew(Box::new(client.lease_keep_alive(lease).await?))
            }
        })
    }

    async fn send(&mut self, client: &mut Client) -> anyhow::Result<()> {
        match self {
            Self::Put(key, values) => {
                drop(client.put(key.as_str(), values.get(fastrand::usize(..)), None).await?)
            }
            Self::Get(key) => ensure!(client.get(key.as_str(), None).await?.count() == 1, "{key} is missing"),
            Self::Renew(stream) => {
                stream.0.keep_alive().await?;
                let reply = stream.1.message().await?.context("the stream of renewals has ended")?;
                ensure!(reply.ttl() > 0, "the lease has expired");
            }
        }
        Ok(())
    }
}

/// Returns the latency of each request that ends after the warm-up, or `None` for one that fails.
async fn repeat(
    mut client: Client,
    mut request: Request,
    load: Load,
    began: Instant,
) -> Vec<Option<Duration>> {
    let from = began + Duration::from_millis(load.warm_up_ms);
    let mut outcomes = Vec::new();
    let forever = async {
        loop {
            if load.pause_ms > 0 {
                sleep(Duration::from_millis(fastrand::u64(..=2 * load.pause_ms))).await;
            }
            let sent = Instant::now();
            match request.send(&mut client).await {
                Ok(()) if Instant::now() < from => {}
                Ok(()) => outcomes.push(Some(sent.elapsed())),
                Err(error) => {
                    eprintln!("{error:#}");
                    outcomes.push(None);
                    sleep(ERROR_PAUSE).await;
                }
            }
        }
    };
    timeout_at((from + Duration::from_millis(load.duration_ms)).into(), forever).await.ok();
    outcomes
}

async fn measure(arguments: &Arguments, values: &Values, load: Load) -> anyhow::Result<()> {
    let mut connections = Vec::new();
    for _ in 0..load.clients.div_ceil(CLIENTS_PER_CONNECTION) {
        connections.push(arguments.connect().await?);
    }
    let mut preparing = JoinSet::new();
    for (number, mut client) in connections.iter().cloned().cycle().take(load.clients).enumerate() {
        let (key, values) = (format!("{}{number}", arguments.prefix), values.clone());
        preparing.spawn(async move {
            Request::prepare(load.kind, &mut client, key, values).await.map(|request| (client, request))
        });
    }
    let prepared =
        timeout(PREPARE_TIMEOUT, preparing.join_all()).await.context("the store does not answer")?;
    let (began, mut running) = (Instant::now(), JoinSet::new());
    for one in prepared {
        let (client, request) = one?;
        running.spawn(repeat(client, request, load, began));
    }
    let outcomes = running.join_all().await.concat();
    let mut latencies: Vec<Duration> = outcomes.iter().flatten().copied().collect();
    latencies.sort_unstable();
    let [median, p99] = [50, 99].map(|percent| {
        let latency = latencies.get(latencies.len() * percent / 100);
        latency.map_or("null".to_owned(), |latency| (latency.as_secs_f64() * 1e3).to_string())
    });
    let per_s = latencies.len() as f64 * 1e3 / load.duration_ms as f64;
    let errors = outcomes.len() - latencies.len();
    println!(r#"{{"per_s": {per_s}, "median_ms": {median}, "p99_ms": {p99}, "errors": {errors}}}"#);
    Ok(())
}

fn unix_time_s() -> f64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64()
}

async fn write(
    arguments: &Arguments,
    values: &Values,
    interval: Duration,
    limit: Duration,
) -> anyhow::Result<()> {
    let client = arguments.connect().await?;
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    for number in 0..=usize::MAX {
        ticks.tick().await;
        let (key, value) = (format!("{}{number}", arguments.prefix), values.get(number).to_vec());
        let mut client = client.clone();
        tokio::spawn(async move {
            let sent = unix_time_s();
            match timeout(limit, client.put(key.as_str(), value, None)).await {
                Ok(Ok(reply)) => {
                    let (revision, at) =
                        (reply.header().map_or(0, |header| header.revision()), unix_time_s());
                    println!(r#"{{"key": {key:?}, "revision": {revision}, "sent": {sent}, "at": {at}}}"#);
                }
                Ok(Err(error)) => eprintln!("{sent:.3} {key}: {error}"),
                Err(_) => eprintln!("{sent:.3} {key}: no reply within {limit:?}"),
            }
        });
    }
    Ok(())
}

async fn fill(arguments: &Arguments, values: &Values, count: usize) -> anyhow::Result<()> {
    let client = arguments.connect().await?;
    let mut running = JoinSet::new();
    for first in 0..FILL_CLIENTS {
        let (mut client, prefix, values) = (client.clone(), arguments.prefix.clone(), values.clone());
        running.spawn(async move {
            for number in (first..count).step_by(FILL_CLIENTS) {
                timeout(PREPARE_TIMEOUT, client.put(format!("{prefix}{number}"), values.get(number), None))
                    .await??;
            }
            anyhow::Ok(())
        });
    }
    running.join_all().await.into_iter().collect()
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let values = match &arguments.values {
        Some(path) => Values::read(path)?,
        None => Values::random(arguments.value_bytes..arguments.value_bytes + 1),
    };
    match arguments.command {
        Command::Measure(load) => measure(&arguments, &values, load).await,
        Command::Write { interval_ms, timeout_ms } => {
            write(&arguments, &values, Duration::from_millis(interval_ms), Duration::from_millis(timeout_ms))
                .await
        }
        Command::Fill { count } => fill(&arguments, &values, count).await,
    }
}
