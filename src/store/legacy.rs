//! The stored formats of earlier releases.

pub(crate) mod backup;
