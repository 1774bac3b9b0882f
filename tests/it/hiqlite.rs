//! The backend `hiqlite`, alone and compared with the default backend.

mod cluster;
mod conformance;
