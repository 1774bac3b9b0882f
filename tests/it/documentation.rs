//! The documents and examples agree with the code. `reference.rs` checks the generated pages.

mod examples;
pub mod http_api;
mod links_and_commands;
mod service;
