//! Leases without keys, users, roles and clients in a restore.

use aspen_model::auth_change::Change as AuthOp;
use aspen_model::messages::authpb::{Role, User};
use aspen_model::messages::etcdserverpb::AuthUserAddRequest;
use aspen_model::{AuthChange, BackupCatalog, BackupLease, Client};

use super::*;
use crate::mvcc::auth::AuthView;

fn user(name: &str, password: &str, roles: &[&str]) -> User {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    User { name: key(name), password: key(password), roles, options: None }
}

fn client(name: &str, public_key: u8) -> Client {
    Client { name: name.to_owned(), public_key: vec![public_key; 32].into(), ..Client::default() }
}

fn closed() -> BackupCatalog {
    BackupCatalog {
        keeps_revisions: false,
        leases: vec![BackupLease { id: -5, ttl_s: 60 }],
        users: vec![user("ann", "a", &["reader"]), user("root", "r", &["root"])],
        roles: vec![Role { name: key("reader"), key_permission: Vec::new() }],
        clients: vec![client("laptop", 1)],
        auth_enabled: true,
    }
}

pub(super) fn catalog_step(id: RestoreId, catalog: &BackupCatalog) -> RestoreStep {
    let mut step = RestoreStep::catalog(id, catalog.clone());
    if let (Some(Step::Catalog(step)), true) = (&mut step.step, catalog.auth_enabled) {
        step.token_key = vec![9; 32].into();
    }
    step
}

pub(super) fn report_of(reply: Reply) -> RestoreReport {
    let Some(reply::Outcome::Restore(restore)) = reply.outcome else { panic!("{reply:?}") };
    restore.report.expect("the restore has a catalog")
}

/// Restores the keys of a store with a catalog. Each step comes twice.
pub(super) fn restore(
    into: &mut TableWriter,
    of: &TableWriter,
    catalog: &BackupCatalog,
    id: RestoreId,
) -> RestoreReport {
    let mut steps = steps(of, id, true);
    steps.insert(1, catalog_step(id, catalog));
    let mut twice = steps.iter().map(|one| (step(into, one).unwrap(), step(into, one).unwrap()));
    let (first, again) = twice.by_ref().last().unwrap();
    assert_eq!(again, Reply { replayed: true, ..first.clone() });
    report_of(first)
}

#[test]
fn a_new_store_gets_all_of_a_catalog_and_backs_it_up_again() {
    let mut tables = TableWriter::default();
    let report = restore(&mut tables, &store(&[("a", "1")]), &closed(), id(1));
    assert_eq!((report.added_users, report.added_roles, report.added_clients), (2, 1, 1));
    assert!(report.auth_enabled && !report.revisions_kept && report.skipped == 0);
    assert_eq!(backup::catalog(&tables).unwrap(), closed());
    assert_eq!(Head::load(&tables).unwrap().leases, 1);
    assert_eq!(AuthView::of(Tables::clone(&tables)).token_key().unwrap().unwrap(), vec![9; 32]);
}

#[test]
fn a_backup_brings_the_passwords_that_an_import_lacked_and_never_locks_root_out() {
    let imported = |root| BackupCatalog { users: vec![root], auth_enabled: false, ..closed() };
    let mut tables = TableWriter::default();
    restore(&mut tables, &store(&[]), &imported(user("root", "", &["root"])), id(1));
    assert!(restore(&mut tables, &store(&[]), &closed(), id(2)).auth_enabled);
    assert_eq!(backup::catalog(&tables).unwrap().users, closed().users);

    let options = Some(aspen_model::messages::authpb::UserAddOptions { no_password: true });
    let mut tables = TableWriter::default();
    restore(&mut tables, &store(&[]), &imported(User { options, ..user("root", "", &["root"]) }), id(1));
    assert!(!restore(&mut tables, &store(&[]), &closed(), id(2)).auth_enabled, "its root has no password");
}

#[test]
fn the_users_and_clients_of_the_store_stay_and_authentication_stays_on() {
    let mut tables = TableWriter::default();
    restore(&mut tables, &store(&[]), &closed(), id(1));
    let other = BackupCatalog {
        users: vec![user("bob", "b", &[]), user("root", "other", &["root"])],
        clients: vec![client("same-key", 1)],
        roles: closed().roles,
        ..BackupCatalog::default()
    };
    let report = restore(&mut tables, &store(&[]), &other, id(2));
    assert_eq!(report.skipped_names, ["client same-key", "user root"]);
    assert_eq!((report.added_users, report.skipped, report.auth_enabled), (1, 2, true));
    let mut expected = BackupCatalog { leases: Vec::new(), ..closed() };
    expected.users.insert(1, user("bob", "b", &[]));
    assert_eq!(backup::catalog(&tables).unwrap(), expected);
}

#[test]
fn authentication_stays_off_if_no_user_could_administer_the_store() {
    let mut tables = TableWriter::default();
    let root =
        AuthUserAddRequest { name: "root".into(), hashed_password: "own".into(), ..Default::default() };
    apply(&mut tables, &Request::new(aspen_model::request::Op::Auth(AuthChange::new(AuthOp::AddUser(root)))))
        .unwrap();
    assert!(!restore(&mut tables, &store(&[]), &closed(), id(1)).auth_enabled);
}

#[test]
fn a_catalog_has_no_effect_before_its_commit_and_leaves_nothing_to_another_restore() {
    let (mut tables, source) = (TableWriter::default(), store(&[("a", "1")]));
    let steps_of = |number| steps(&source, id(number), true);
    for one in [&steps_of(1)[0], &catalog_step(id(1), &closed())] {
        step(&mut tables, one).unwrap();
    }
    assert_eq!(backup::catalog(&tables).unwrap(), BackupCatalog::default());
    let second = steps_of(2);
    second[..2].iter().for_each(|one| drop(step(&mut tables, one).unwrap()));
    assert_eq!(step(&mut tables, &catalog_step(id(2), &closed())).unwrap_err().code(), "bad_restore");
    step(&mut tables, &second[2]).unwrap();
    assert_eq!(backup::catalog(&tables).unwrap(), BackupCatalog::default());
    assert_eq!(restore(&mut tables, &source, &BackupCatalog::default(), id(3)).added_users, 0);
}
