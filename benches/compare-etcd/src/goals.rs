//! The goals, as ratios of Aspen's result to etcd's. That for a slow link is in
//! `tests/e2e/across-sites/compare.py`.

use crate::figure::Figure;
use crate::loads::{Content, Load};

/// Whether a ratio meets its goal. A rate must reach the goal, and any other result must not exceed it.
pub fn is_met(figure: Figure, ratio: f64, goal: f64) -> bool {
    if figure == Figure::Rate { ratio >= goal } else { ratio <= goal }
}

/// The goal for nodes with this number of threads.
pub fn ratio(load: Load, figure: Figure, threads: u16) -> Option<f64> {
    match (load, figure) {
        (Load::Create(Content::Real), Figure::Written) => Some(0.55),
        (Load::Create(Content::Random), Figure::Written) => Some(0.8),
        (Load::Bulk(_), Figure::Rate) => Some(0.95),
        (Load::Bulk(_), Figure::GetP99 | Figure::PutP99 | Figure::RenewalP99) => Some(0.25),
        (Load::Login(_), Figure::Rate) => Some(10.0),
        (Load::Idle, Figure::Traffic) => Some(0.5),
        (Load::Idle, Figure::Cpu) => Some(0.5),
        (Load::Idle | Load::Create(_), Figure::Memory) => Some(0.75),
        (Load::WholeList(_), Figure::Median) => Some(0.7),
        (Load::Event | Load::Resume, Figure::Cpu) => Some(0.5),
        (Load::Put(256) | Load::OlderGet(256), Figure::Rate) => Some(2.0),
        (Load::Put(1), Figure::Rate) => Some(1.3),
        (Load::OlderGet(1), Figure::Rate) => Some(1.2),
        (Load::Put(_) | Load::Get(_) | Load::OlderGet(_), Figure::Cpu) if threads > 1 => Some(0.85),
        (Load::Put(256), Figure::Cpu) => Some(0.4),
        (Load::Get(256) | Load::OlderGet(256), Figure::Cpu) => Some(0.35),
        (Load::Put(1), Figure::Cpu) => Some(0.8),
        _ => None,
    }
}
