//! The fuzz target for etcd's snapshots.

use aspen_model::{BackupOrigin, LeaseGrantRequest, NodeId, PutRequest, Request};

use super::backups::take_backup;
use super::store::Store;
use super::{Seeds, a_cluster};
use crate::copies::etcd_snapshot::{self, Export};

/// Fuzzes the conversion of an etcd snapshot. The input must be refused, or become a backup that can be
/// restored.
pub fn etcd_snapshot(input: &[u8]) -> bool {
    let take = |input: &[u8]| {
        let Ok((backup, _)) = etcd_snapshot::fuzz::convert(input) else { return false };
        assert!(take_backup(&backup), "a snapshot is converted into an invalid backup");
        true
    };
    take(&etcd_snapshot::fuzz::mend(input));
    take(input)
}

pub fn etcd_snapshot_seeds() -> Seeds {
    let origin =
        BackupOrigin { cluster_id: Some(a_cluster()), node_id: NodeId(1), created_ms: 1_700_000_000_000 };
    let export = Export { origin, root_password: Some("hash".into()) };
    let mut store = Store::seeded();
    let grant = LeaseGrantRequest { id: 7, ttl: 60 };
    store.apply(Request::new(grant)).expect("the lease is new");
    // These keys make etcd's bucket `key` too large for one leaf, so that the seed has a branch page.
    for number in 0..8 {
        let put = PutRequest {
            key: vec![b'k', number].into(),
            value: vec![number; 300].into(),
            lease: 7,
            ..PutRequest::default()
        };
        store.apply(Request::new(put)).expect("the lease exists");
    }
    vec![("some", etcd_snapshot::fuzz::export(&export, &store.tables))]
}
