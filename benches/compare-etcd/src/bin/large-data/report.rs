//! Prints each result as soon as it is known, with its ratio to an earlier one and the goal for that ratio.

use std::time::Instant;

use compare_etcd::table::number;

pub const ASPEN: &str = "Aspen";
pub const ETCD: &str = "etcd";

/// What Aspen is to achieve with several gigabytes.
#[derive(Clone, Copy)]
pub enum Goal {
    /// At most this ratio to etcd's result at the same size.
    Etcd(f64),
    /// At most this ratio to the store's own result at its first size.
    FirstSize(f64),
    /// At least this ratio to the rate at rest.
    Rest { share: f64, rate: f64 },
}

struct Row {
    store: &'static str,
    gib: f64,
    name: String,
    value: f64,
}

pub struct Report {
    began: Instant,
    store: &'static str,
    gib: f64,
    rows: Vec<Row>,
}

impl Report {
    pub fn new() -> Self {
        Self { began: Instant::now(), store: ASPEN, gib: 0.0, rows: Vec::new() }
    }

    /// Says what the following results are of.
    pub fn begin(&mut self, store: &'static str, gib: f64) {
        (self.store, self.gib) = (store, gib);
        println!();
    }

    pub fn note(&self, text: &str) {
        println!("[{:4} s] {}, {} GiB: {text}", self.began.elapsed().as_secs(), self.store, self.gib);
    }

    pub fn add(&mut self, name: &str, value: f64, goal: Goal) {
        let ratio = self.ratio(name, value, goal).unwrap_or_default();
        self.note(&format!("{name}: {}{ratio}", number(value)));
        self.rows.push(Row { store: self.store, gib: self.gib, name: name.to_owned(), value });
    }

    fn ratio(&self, name: &str, value: f64, goal: Goal) -> Option<String> {
        let mut earlier = self.rows.iter().filter(|row| row.name == name);
        let (base, of, limit) = match goal {
            Goal::Etcd(limit) => {
                let etcd = earlier.find(|row| row.store == ETCD && row.gib == self.gib)?;
                (etcd.value, "etcd's".to_owned(), limit)
            }
            Goal::FirstSize(limit) => {
                let first = earlier.find(|row| row.store == self.store)?;
                (first.value, format!("that with {} GiB", first.gib), limit)
            }
            Goal::Rest { share, rate } => (rate, "that at rest".to_owned(), share),
        };
        let ratio = (base > 0.0).then(|| value / base)?;
        let is_met = if matches!(goal, Goal::Rest { .. }) { ratio >= limit } else { ratio <= limit };
        let verdict = match self.store {
            ETCD => String::new(),
            _ if is_met => format!(", meets {limit}"),
            _ => format!(", misses {limit}"),
        };
        Some(format!(" ({} of {of}{verdict})", number(ratio)))
    }
}
