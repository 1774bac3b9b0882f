//! Integration tests, one binary for all topics.

// All of this is test code, although clippy takes only the functions with `#[test]` for that. Tests say
// on their output what they skipped, and what a node logged before they failed.
#![allow(clippy::print_stderr, clippy::print_stdout, clippy::unwrap_used)]

mod access;
mod activity;
mod actors;
mod administration;
mod agents;
mod backup;
mod backup_follow;
mod backup_inputs;
mod backup_status;
mod bad_input;
mod chain;
mod clock;
mod command_line;
mod compatibility;
mod compression;
#[cfg(feature = "hiqlite")]
mod conformance;
mod connections;
mod damage;
mod dense_requests;
mod discovery;
mod disk_pressure;
mod doctor;
mod documents;
mod etcd;
mod etcd_snapshot;
mod examples;
mod exhaustion;
mod failover;
mod file_systems;
mod hanging_disk;
#[cfg(feature = "hiqlite")]
mod hiqlite_flow;
mod history;
mod hosts;
mod http_docs;
mod import;
mod interrupted;
mod lagging;
mod large;
mod legacy_library;
mod legacy_protocols;
mod life;
mod load;
mod long_commands;
mod memory;
mod memory_limit;
mod prefix_restore;
mod recover;
mod reference;
mod relay;
mod releases;
mod reloads;
mod revocation;
mod s3_faults;
mod shell;
mod small_faults;
mod strangers;
mod support;
mod systemd;
mod times;
mod transactions;
mod transport_figures;
mod upgrade;
mod usage;
mod watches;
