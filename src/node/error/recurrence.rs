//! Decides which errors a new start cannot cure, so that a program does not start its node in a loop.
//!
//! An error of I/O counts as curable, because a disk may get space again, and an interface its address.

use std::io::ErrorKind::PermissionDenied;

use aspen_access::unix_socket::SocketError;
use aspen_membership::entry::Failure;
use aspen_store::StorageError;
use aspen_store::files::corruption::Kind;
use aspen_store::files::db::OpenDatabaseError;
use aspen_store::metadata::MetadataError;
use aspen_store::offline::migration::MigrationError;
use aspen_store::wal::OpenLogError;
use aspen_transport::BindError;

use super::{DataDirError, IdentityError, MediumError, NodeError};

impl NodeError {
    /// Whether each new start fails in the same way, until someone changes the settings or the files.
    pub fn recurs(&self) -> bool {
        match self {
            Self::DataDir(error) | Self::Medium(MediumError::DataDir(error)) => !matches!(
                error,
                DataDirError::Full { .. } | DataDirError::InUse { .. } | DataDirError::Io { .. }
            ),
            Self::Metadata(MetadataError::Database(error))
            | Self::Medium(MediumError::Metadata(MetadataError::Database(error)))
            | Self::Storage(StorageError::Database(error)) => {
                !matches!(error, OpenDatabaseError::Io { .. } | OpenDatabaseError::InUse { .. })
            }
            Self::Log(OpenLogError::Disk(fault)) | Self::Migration(MigrationError::Source(fault)) => {
                fault.kind != Kind::Failed
            }
            Self::Storage(error) => !matches!(error, StorageError::Io { .. }),
            Self::Identity(error) => !matches!(error, IdentityError::Write { .. }),
            Self::Entry(failure) => !matches!(
                failure,
                Failure::TimedOut { .. } | Failure::InitialMemberReplaced | Failure::NotStored(_)
            ),
            Self::Bind(BindError::Socket { kind, .. }) => *kind == PermissionDenied,
            Self::Listen { source, .. } => source.kind() == PermissionDenied,
            Self::UnixSocket { source: SocketError::Io(source), .. }
            | Self::CommandSocket { source: SocketError::Io(source), .. } => {
                source.kind() == PermissionDenied
            }
            Self::UnixSocket { source, .. } | Self::CommandSocket { source, .. } => {
                !matches!(source, SocketError::InUse)
            }
            Self::Examined(error) => error.recurs(),
            Self::Corrupt(_)
            | Self::ForeignState { .. }
            | Self::LogMissing { .. }
            | Self::Medium(_)
            | Self::Metadata(_)
            | Self::MetadataMissing { .. }
            | Self::NotSupported(_)
            | Self::OtherBackend { .. }
            | Self::RaftStorage { .. }
            | Self::RecoveryUnfinished { .. }
            | Self::StateBehindLog { .. }
            | Self::StateCorrupt { .. }
            | Self::UnusedId { .. } => true,
            error => error.is_in_settings(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn a_full_disk_or_a_missing_address_may_pass_but_a_lack_of_permissions_does_not() {
        let addr = ([127, 0, 0, 1], 80).into();
        let http = |kind: io::ErrorKind| NodeError::Listen {
            purpose: "HTTP",
            flag: "--http-addr",
            addr,
            source: kind.into(),
        };
        let full = StorageError::io("write", "state.redb")(io::ErrorKind::StorageFull.into());
        assert!(!NodeError::Storage(full).recurs());
        assert!(!NodeError::DataDir(DataDirError::Full { path: "data".into() }).recurs());
        assert!(!http(io::ErrorKind::AddrNotAvailable).recurs());
        assert!(NodeError::DataDir(DataDirError::Denied { path: "data".into() }).recurs());
        assert!(http(PermissionDenied).recurs());
    }
}
