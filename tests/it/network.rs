//! Members reach each other across hosts, slow links and relays.

mod hosts;
mod message_counts;
mod refused_batches;
mod relay;
