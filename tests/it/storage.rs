//! A node stores and compacts its data, and copes with disks that fill up, hang or corrupt files.

mod compaction;
mod compression;
mod corruption;
mod disk_pressure;
mod file_systems;
mod hanging_disk;
mod in_memory;
mod paused_sync;
