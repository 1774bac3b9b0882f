//! The decisions by which nodes form a cluster: with the keys that their settings list, or by host names and a secret.

pub mod by_name;
pub mod founding;
