//! Programs that follow the last release's manual keep working, and the data of every release stays readable.
//!
//! `scripts/check/interface.py` checks the names that the manual shows.

mod behaviour;
mod examples;
mod programs;
mod releases;
mod settings;
