//! Real endpoints on loopback, with real Raft nodes behind them.

mod appends;
mod backlogs;
mod calls;
mod clients;
mod cluster;
mod control;
mod follower;
mod forwarding;
mod half_begun;
mod handshake;
mod heartbeats;
mod key_exchange;
mod occupants;
mod reach;
mod relay;
mod samples;
mod screening;
mod silence;
mod slow_disk;
mod slow_peer;
mod snapshots;
mod statements;
mod streams;
mod support;
mod whole_members;
