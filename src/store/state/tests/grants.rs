//! No way of replacing a role leaves its decoded permissions in use.

use aspen_model::auth_change::Change;
use aspen_model::messages::authpb::{Permission, Role};
use aspen_model::messages::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest,
};
use aspen_model::request::Op;
use aspen_model::{AuthChange, BackupCatalog, RestoreId, RestoreStep};

use super::*;
use crate::mvcc::auth::Access;

const ROLE: &str = "app";

fn readable(k: &str) -> Permission {
    Permission { key: key(k), ..Permission::default() }
}

fn grant(k: &str) -> Change {
    Change::GrantPermission(AuthRoleGrantPermissionRequest { name: ROLE.to_owned(), perm: Some(readable(k)) })
}

fn revoke(k: &str) -> Change {
    let revoke = AuthRoleRevokePermissionRequest { role: ROLE.to_owned(), key: key(k), range_end: key("") };
    Change::RevokePermission(revoke)
}

async fn write(state: &mut StateMachine, requests: &[Request]) {
    let first = state.reader().applied_index().map_or(0, |index| index + 1);
    apply(state, (first..).zip(requests).map(|(index, request)| entry(index, request)).collect()).await;
}

async fn change(state: &mut StateMachine, change: Change) {
    write(state, &[Request::new(Op::Auth(AuthChange::new(change)))]).await;
}

async fn with_role(disk: &Disk) -> StateMachine {
    let mut state = disk.open();
    for step in [Change::AddRole(AuthRoleAddRequest { name: ROLE.to_owned() }), grant("a"), grant("b")] {
        change(&mut state, step).await;
    }
    assert_eq!(granted(&state), "ab");
    state
}

/// Returns the keys that the role may read. The lookup fills the cache.
fn granted(state: &StateMachine) -> String {
    let grants = state.reader().auth().grants(&[ROLE.to_owned()]).unwrap();
    ["a", "b", "c"].into_iter().filter(|k| grants.cover(&KeyRange::key(k), Access::Read)).collect()
}

#[tokio::test]
async fn a_revocation_and_a_restore_take_effect_at_once() {
    let disk = Disk::new();
    let mut state = with_role(&disk).await;
    change(&mut state, revoke("a")).await;
    assert_eq!(granted(&state), "b");
    change(&mut state, Change::DeleteRole(AuthRoleDeleteRequest { role: ROLE.to_owned() })).await;
    assert_eq!(granted(&state), "");

    let id = RestoreId(uuid::Uuid::from_u128(1));
    let roles = vec![Role { name: key(ROLE), key_permission: vec![readable("c")] }];
    let mut steps = restore_steps(id, &[vec!["a"]]);
    steps.insert(1, RestoreStep::catalog(id, BackupCatalog { roles, ..BackupCatalog::default() }));
    write(&mut state, &steps.into_iter().map(Request::new).collect::<Vec<_>>()).await;
    assert_eq!(granted(&state), "c");
}

#[tokio::test]
async fn a_lagging_member_drops_a_permission_with_the_leaders_copy_and_with_its_snapshot() {
    let disks = [Disk::new(), Disk::new()];
    let (mut leader, mut follower) = (with_role(&disks[0]).await, with_role(&disks[1]).await);
    change(&mut leader, revoke("a")).await;
    follower.reader().adopt_auth(leader.reader().auth_after(0).unwrap().unwrap()).unwrap();
    assert_eq!(granted(&follower), "b");

    change(&mut leader, revoke("b")).await;
    let sent = snapshot(&mut leader).await;
    let data = received(&sent, &follower).await;
    follower.install_snapshot(&sent.meta, data).await.unwrap();
    assert_eq!(granted(&follower), "");
}

#[tokio::test]
async fn a_reader_that_sees_the_keys_of_a_batch_sees_its_auth_revision() {
    const BATCHES_COUNT: u64 = 500;
    let disk = Disk::new();
    let mut state = with_role(&disk).await;
    let (reader, first) = (state.reader(), state.reader().auth_mark().revision);
    let watcher = std::thread::spawn(move || {
        let mut seen = 0;
        while seen < BATCHES_COUNT {
            let (_, found) = reader.read(&RangeRequest::get("secret")).unwrap();
            seen = found.kvs.first().map_or(0, |kv| kv.version.cast_unsigned());
            assert!(reader.auth_mark().revision >= first + seen, "batch {seen} is only partly visible");
        }
    });
    for _ in 0..BATCHES_COUNT {
        let change = Request::new(Op::Auth(AuthChange::new(grant("c"))));
        write(&mut state, &[change, Request::put("secret", "value")]).await;
    }
    watcher.join().unwrap();
}
