//! What the clients at the sites share with the benchmarks on one machine.

pub mod values;
