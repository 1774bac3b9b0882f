//! Decides how new nodes form a cluster. They identify each other either by the public keys that their
//! settings list, or by host names and a shared secret.

pub mod by_name;
pub mod founding;
