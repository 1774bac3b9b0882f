//! An operator observes, controls, reconfigures and upgrades running nodes.

mod activity;
mod actors;
mod agents;
mod doctor;
mod reloads;
mod systemd;
mod upgrade;
mod usage;
