//! What clients get from the HTTP and gRPC APIs, and how they find a node and stay connected to it.

mod authors;
mod client_permissions;
mod conditional_writes;
mod connections;
mod discovery;
mod etcd_clients;
mod everyday_calls;
mod key_options;
mod large_requests;
mod leases_and_locks;
mod outcomes;
mod revision_times;
mod token_rotation;
mod transactions;
mod updates;
mod value;
mod watches;
