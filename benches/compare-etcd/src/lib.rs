//! Real clusters under load on one machine, for the programs that measure them: `compare-etcd`, `large-data`,
//! `small-memory`, `profile` and `growth`.

pub mod backup;
pub mod bench;
pub mod callgrind;
pub mod components;
pub mod drive;
pub mod expected;
pub mod figure;
pub mod goals;
pub mod interrupt;
pub mod loads;
pub mod machine;
pub mod memory_limit;
pub mod perf_stat;
pub mod process;
pub mod store;
pub mod table;
pub mod usage;
