//! Stands in for the server's crates and iroh while rustdoc reads src/legacy, because checking those takes
//! minutes. rustdoc skips the bodies of functions, so it needs only the names that src/legacy imports, today
//! and in each release.

pub struct SecretKey;

pub mod config {
    pub use crate::secret_file;
}

pub mod forward {
    pub struct ForwardError;
}

pub mod peer {
    pub use crate::tunnel;
}

pub mod secret_file {}

pub mod ticket {
    pub mod join {}
    pub mod node {
        pub struct NodeTicket(pub ());
    }
}

pub mod tunnel {
    pub struct DirectConnection;
    pub struct DirectEndpoint;
    pub struct PostError;
    pub struct TunnelError;
}
