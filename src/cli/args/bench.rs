//! Arguments of `aspen bench`.

use std::path::PathBuf;
use std::time::Duration;

use aspen_bench::Mix;
use aspen_bench::load::CLIENTS_MAX_COUNT;
use aspen_bench::plan::KEY_NUMBER_BYTES;
use aspen_model::limits;
use aspen_transport::ticket::node::NodeTicket;
use clap::Args;

use super::parse_seconds;

/// Arguments of `aspen bench`.
#[derive(Debug, Args)]
pub struct BenchArgs {
    /// Clients, each with one request under way
    #[arg(long, value_name = "COUNT", default_value_t = 16, value_parser = clients)]
    pub clients: usize,
    /// Connections that the clients share [default: one each; with --iroh always one to each node]
    #[arg(long, value_name = "COUNT", value_parser = clients)]
    pub connections: Option<usize>,
    /// Comma-separated tickets of the nodes to put under load over iroh instead of HTTP
    #[arg(long, value_name = "TICKET,...", value_delimiter = ',', requires = "key_file")]
    pub iroh: Vec<NodeTicket>,
    /// File of mode 0600 with a secret key that the nodes admit (--client-key)
    #[arg(long, value_name = "FILE", requires = "iroh")]
    pub key_file: Option<PathBuf>,
    /// Shares of put, get, stale-get, range and txn
    #[arg(long, value_name = "KIND=SHARE,...", default_value = "put=100")]
    pub mix: Mix,
    /// Bytes of a value
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = value_bytes)]
    pub value_size: usize,
    /// Number of different keys
    #[arg(long, value_name = "COUNT", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    pub keys: u64,
    /// Prefix of the keys
    #[arg(long, value_name = "PREFIX", default_value = "bench/", value_parser = key_prefix)]
    pub key_prefix: String,
    /// Seconds to measure
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = parse_seconds)]
    pub duration: Duration,
    /// Seconds of load before measuring begins; 0 for none
    #[arg(long, value_name = "SECONDS", default_value = "2", value_parser = seconds_or_none)]
    pub warmup: Duration,
    /// Operations a second of all clients together; latency then counts from when each was due
    #[arg(long, value_name = "OPS", value_parser = rate)]
    pub rate: Option<f64>,
    /// Set every key once before the load; so it is by default if the mix reads
    #[arg(long)]
    pub preload: bool,
    /// Read what is there already
    #[arg(long, conflicts_with = "preload")]
    pub no_preload: bool,
    /// File for all latencies, as an HDR histogram log
    #[arg(long, value_name = "FILE")]
    pub histogram: Option<PathBuf>,
    /// Where chance begins [default: the time]
    #[arg(long, value_name = "NUMBER")]
    pub seed: Option<u64>,
}

fn clients(text: &str) -> Result<usize, String> {
    let max = CLIENTS_MAX_COUNT;
    text.parse().ok().filter(|count| (1..=max).contains(count)).ok_or(format!("it must be from 1 to {max}"))
}

fn value_bytes(text: &str) -> Result<usize, String> {
    let max = limits::VALUE_MAX_BYTES;
    text.parse().ok().filter(|bytes| *bytes <= max).ok_or(format!("it must be from 0 to {max}"))
}

fn key_prefix(text: &str) -> Result<String, String> {
    let max = limits::KEY_MAX_BYTES - KEY_NUMBER_BYTES;
    if text.len() > max { Err(format!("it must have at most {max} bytes")) } else { Ok(text.to_owned()) }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate = text.parse().ok().filter(|rate| (0.001..=10_000_000.0).contains(rate));
    rate.ok_or_else(|| "it must be a number of operations a second, such as 1000".to_owned())
}

fn seconds_or_none(text: &str) -> Result<Duration, String> {
    if text.parse() == Ok(0.0) { Ok(Duration::ZERO) } else { parse_seconds(text) }
}
