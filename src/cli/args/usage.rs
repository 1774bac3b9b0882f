//! The arguments of `aspen top` and `aspen du`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;

/// Arguments of `aspen top`.
#[derive(Debug, Args)]
pub struct TopArgs {
    /// Count only requests for keys with this prefix, which you must be allowed to read [default: all
    /// requests]
    pub prefix: Option<OsString>,
    /// How long to count, up to 20s [default: 2s]
    #[arg(long = "for", value_name = "TIME", value_parser = super::duration::wait)]
    pub duration: Option<Duration>,
    /// Rows of each table, up to 200
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    pub limit: usize,
}

/// Arguments of `aspen du`.
#[derive(Debug, Args)]
pub struct DuArgs {
    /// Count only the keys with this prefix, which you must be allowed to read [default: all keys]
    pub prefix: Option<OsString>,
    /// Rows of each table, up to 200
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    pub limit: usize,
}
