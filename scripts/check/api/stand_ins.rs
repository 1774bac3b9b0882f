//! Stands in for the server's crates, futures, iroh and tempfile while rustdoc reads the crates `aspen` and
//! `aspen-embedded`, because checking those takes minutes. rustdoc skips the bodies of functions, so it needs
//! only the names that the two crates import, today and in each release.
//!
//! Each stand-in is `Send` and `Sync`, even if the real type is not. So the comparison misses that a public
//! type has lost one of these traits through a field of such a type.

pub struct HostContext;
pub struct NodeError;
pub struct NodeRuntime;
pub struct Ports;
pub struct ProgramReloads;
pub struct SecretKey;
pub struct SettingsSource;
pub struct Stage;
pub struct Standing;
pub struct TempDir;

pub mod bootstrap {}

pub mod config {
    pub use crate::secret_file;

    pub mod flags {
        pub struct Command;
    }

    pub struct Config;
    pub struct Loaded;
    pub struct Origin;
    pub struct ProgramSettings;
}

pub mod forward {
    pub struct ForwardError;
}

pub mod future {
    pub fn try_join_all() {}
}

pub mod identity {}

pub mod lent {
    pub struct HostNode;
    pub struct Parsed;
}

pub mod logging {
    pub struct LogControl;
}

pub mod offline {
    pub struct Host;

    pub mod command {
        pub struct Program<'a>(pub &'a ());
        pub const REFUSED: u8 = 2;
    }

    pub mod migration {
        pub struct MigrationError;
    }
}

pub mod open_files {}

pub mod os {
    pub mod signals {
        pub struct Stop;
    }
}

pub mod peer {
    pub use crate::tunnel;
}

pub mod runtime {
    pub mod threads {}

    pub fn panic_message() {}
}

pub mod secret_file {}

pub mod testing {}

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
