//! The figures of a load, and their goals as ratios of Aspen's figure to etcd's.

use std::fmt;

use crate::bench::Measured;
use crate::loads::Load;

/// The most bytes that one step of growth writes, as a multiple of the fewest.
pub const WRITTEN_SPREAD: Goal = Goal::AtMost(1.2);

/// A column of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    Rate,
    Median,
    P99,
    Cpu,
    Memory,
    Written,
    ClientCpu,
}

impl Figure {
    pub const ALL: [Self; 7] =
        [Self::Rate, Self::Median, Self::P99, Self::Cpu, Self::Memory, Self::Written, Self::ClientCpu];

    pub fn heading(self) -> &'static str {
        match self {
            Self::Rate => "op/s",
            Self::Median => "median ms",
            Self::P99 => "p99 ms",
            Self::Cpu => "CPU µs/op",
            Self::Memory => "peak MB",
            Self::Written => "written kB/op",
            Self::ClientCpu => "client µs/op",
        }
    }

    pub fn of(self, measured: &Measured) -> Option<f64> {
        let count = measured.timed.count() as f64;
        match self {
            Self::Rate => Some(measured.timed.ops_per_s()),
            Self::Median => measured.timed.percentile_ms(50),
            Self::P99 => measured.timed.percentile_ms(99),
            Self::Cpu => Some(measured.cpu_us_per_op()),
            Self::Memory => Some(measured.peak_memory_bytes as f64 / 1e6),
            Self::Written => measured.written_bytes.map(|bytes| bytes as f64 / 1e3 / count),
            Self::ClientCpu => Some(measured.client_cpu_s * 1e6 / count),
        }
    }

    pub fn goal(self, load: Load) -> Option<Goal> {
        match (load, self) {
            (Load::Put(256) | Load::Get(256), Self::Cpu) => Some(Goal::AtMost(0.4)),
            (Load::Create(_), Self::Rate) => Some(Goal::AtLeast(2.0)),
            (Load::Create(_), Self::Written) => Some(Goal::AtMost(0.8)),
            (Load::Update, Self::Rate) => Some(Goal::AtLeast(3.0)),
            (Load::Event, Self::Median) => Some(Goal::AtMost(0.6)),
            (Load::Put(256) | Load::Get(256) | Load::Create(_) | Load::Update | Load::Event, Self::P99) => {
                Some(Goal::AtMost(0.6))
            }
            _ => None,
        }
    }
}

/// A bound on a ratio.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

impl Goal {
    /// The ratio, bold if it meets the goal, and the goal beside it.
    pub fn judge(self, ratio: f64) -> String {
        let is_met = match self {
            Self::AtLeast(bound) => ratio >= bound,
            Self::AtMost(bound) => ratio <= bound,
        };
        if is_met { format!("**{ratio:.2}** ({self})") } else { format!("{ratio:.2} ({self})") }
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(bound) => write!(f, "≥ {bound}"),
            Self::AtMost(bound) => write!(f, "≤ {bound}"),
        }
    }
}
