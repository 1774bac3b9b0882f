//! What is measured of a load.

use std::collections::BTreeMap;

/// The results of one run. It lacks those that could not be measured.
pub type Figures = BTreeMap<Figure, f64>;

/// One kind of result. Costs are those of all nodes together, and memory is that of the node that had most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    Rate,
    Median,
    P99,
    /// Of the lists that ran beside the load. Their costs are part of the load's.
    ListMedian,
    /// Of another client's requests beside the load, like the next two.
    GetP99,
    PutP99,
    RenewalP99,
    Cpu,
    ClientCpu,
    Memory,
    /// Resident memory without mapped files, such as the binary, at the end of the load.
    PrivateMemory,
    Written,
    Instructions,
    Allocations,
    SystemCalls,
    Switches,
    Packets,
    Traffic,
}

impl Figure {
    /// Whether this is a rate or a latency, and not a cost.
    pub fn is_timing(self) -> bool {
        matches!(
            self,
            Self::Rate
                | Self::Median
                | Self::P99
                | Self::ListMedian
                | Self::GetP99
                | Self::PutP99
                | Self::RenewalP99
        )
    }

    /// The name, with the unit.
    pub fn heading(self) -> &'static str {
        match self {
            Self::Rate => "op/s",
            Self::Median => "median ms",
            Self::P99 => "p99 ms",
            Self::ListMedian => "median ms of a list",
            Self::GetP99 => "p99 ms of another's get",
            Self::PutP99 => "p99 ms of another's put",
            Self::RenewalP99 => "p99 ms of another's renewal",
            Self::Cpu => "CPU µs/op",
            Self::ClientCpu => "client µs/op",
            Self::Memory => "peak MB",
            Self::PrivateMemory => "private MB",
            Self::Written => "written kB/op",
            Self::Instructions => "1000 instructions/op",
            Self::Allocations => "allocations/op",
            Self::SystemCalls => "system calls/op",
            Self::Switches => "context switches/op",
            Self::Packets => "packets/op",
            Self::Traffic => "traffic kB/op",
        }
    }
}
