//! Users and roles.

use aspen_model::auth_change::Change;
use aspen_model::messages::authpb::Permission;
use aspen_model::messages::etcdserverpb::{
    AuthDisableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest,
};
use aspen_model::{AuthEnabling, AuthError, AuthNoun, ROOT};

use super::*;
use crate::mvcc::auth::AuthView;

fn add_user(name: &str) -> Change {
    Change::AddUser(AuthUserAddRequest {
        name: name.to_owned(),
        hashed_password: "hash".to_owned(),
        ..AuthUserAddRequest::default()
    })
}

fn grant_role(user: &str, role: &str) -> Change {
    Change::GrantRole(AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() })
}

fn enable() -> Change {
    Change::Enable(AuthEnabling { token_key: vec![7; 32].into() })
}

/// Changes of few users and roles, so that they meet.
pub(super) fn change() -> impl Strategy<Value = Change> {
    let name = || prop::sample::select(vec![ROOT, "ann", "bob"]).prop_map(str::to_owned);
    prop_oneof![
        2 => name().prop_map(|name| add_user(&name)),
        1 => name().prop_map(|name| Change::DeleteUser(AuthUserDeleteRequest { name })),
        2 => name().prop_map(|name| Change::AddRole(AuthRoleAddRequest { name })),
        1 => name().prop_map(|role| Change::DeleteRole(AuthRoleDeleteRequest { role })),
        2 => (name(), name()).prop_map(|(user, role)| grant_role(&user, &role)),
        1 => (name(), name())
            .prop_map(|(name, role)| Change::RevokeRole(AuthUserRevokeRoleRequest { name, role })),
        2 => (name(), "[a-c]").prop_map(|(name, key)| {
            let perm = Some(Permission { key: key.into(), ..Permission::default() });
            Change::GrantPermission(AuthRoleGrantPermissionRequest { name, perm })
        }),
        1 => (name(), "[a-c]").prop_map(|(role, key)| {
            let (key, range_end) = (key.into(), Bytes::new());
            Change::RevokePermission(AuthRoleRevokePermissionRequest { role, key, range_end })
        }),
        1 => Just(enable()),
        1 => Just(Change::Disable(AuthDisableRequest {})),
    ]
}

#[test]
fn the_last_administrator_cannot_be_locked_out() {
    let mut tables = TableWriter::default();
    let mut change = |change| apply(&mut tables, &Request::new(request::Op::Auth(AuthChange::new(change))));
    assert_eq!(change(enable()).unwrap_err(), AuthError::NoRootUser.into());
    change(add_user(ROOT)).unwrap();
    assert_eq!(change(enable()).unwrap_err(), AuthError::NoRootRole.into());
    change(grant_role(ROOT, ROOT)).unwrap();
    change(enable()).unwrap();
    let (name, role) = (ROOT.to_owned(), ROOT.to_owned());
    for refused in [
        Change::DeleteUser(AuthUserDeleteRequest { name: name.clone() }),
        Change::RevokeRole(AuthUserRevokeRoleRequest { name: name.clone(), role: role.clone() }),
        Change::DeleteRole(AuthRoleDeleteRequest { role }),
    ] {
        assert_eq!(change(refused).unwrap_err(), AuthError::RootNeeded.into());
    }
    change(Change::Disable(AuthDisableRequest {})).unwrap();
    change(Change::DeleteUser(AuthUserDeleteRequest { name })).unwrap();
}

#[test]
fn a_write_that_was_let_through_by_other_rights_is_refused() {
    let mut tables = TableWriter::default();
    let write = |auth_revision| Request { auth_revision, ..put("a", "1") };
    for change in [add_user(ROOT), grant_role(ROOT, ROOT)] {
        apply(&mut tables, &Request::new(request::Op::Auth(AuthChange::new(change)))).unwrap();
        // Nobody needs rights yet.
        apply(&mut tables, &write(Some(0))).unwrap();
    }
    apply(&mut tables, &Request::new(request::Op::Auth(AuthChange::new(enable())))).unwrap();
    assert_eq!(apply(&mut tables, &write(Some(0))).unwrap_err(), AuthError::Outdated.into());
    apply(&mut tables, &write(Some(3))).unwrap();
    apply(&mut tables, &write(None)).unwrap();
}

#[test]
fn a_role_that_is_deleted_leaves_its_users() {
    let mut tables = TableWriter::default();
    let role = || "writer".to_owned();
    for change in [
        add_user("ann"),
        Change::AddRole(AuthRoleAddRequest { name: role() }),
        grant_role("ann", "writer"),
        Change::DeleteRole(AuthRoleDeleteRequest { role: role() }),
    ] {
        apply(&mut tables, &Request::new(request::Op::Auth(AuthChange::new(change)))).unwrap();
    }
    let view = AuthView::of(Tables::from(&tables));
    assert_eq!(view.user("ann").unwrap().unwrap().roles, Vec::<String>::new());
    assert_eq!(view.roles().unwrap(), Vec::<String>::new());
    let missing = AuthError::NotFound { what: AuthNoun::Role, name: role() };
    let again = Request::new(request::Op::Auth(AuthChange::new(grant_role("ann", "writer"))));
    assert_eq!(apply(&mut tables, &again).unwrap_err(), missing.into());
}
