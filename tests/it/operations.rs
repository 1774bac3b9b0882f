//! An operator observes, controls, reconfigures and upgrades running nodes.

mod activity;
mod actors;
mod agents;
mod doctor;
mod peer_metrics;
mod reloads;
mod systemd;
mod upgrade;
mod usage;
