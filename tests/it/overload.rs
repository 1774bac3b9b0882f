//! A node stays within its limits, and keeps serving, when clients ask for too much.

mod dense_requests;
mod full_node;
mod http_port;
mod many_clients;
mod memory_limit;
