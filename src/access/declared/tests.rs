use aspen_model::messages::authpb::permission::Type;
use aspen_model::messages::authpb::{Permission, Role, User};
use aspen_model::status::Finding;
use aspen_model::{ClusterVersion, NodeId};

use super::revocations::{Answer, Answers};
use super::*;

mod cluster;
mod seeded;

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

/// Settings with the user `ann`, whose role `app` may read `a/`.
fn settings() -> Declared {
    let mut declared = Declared::default();
    declared.users.insert("ann".to_owned(), DeclaredUser { password: None, roles: set(&["app"]) });
    declared.roles.insert("app".to_owned(), DeclaredRole { read: set(&["a/"]), write: set(&[]) });
    declared
}

/// A cluster that has recorded [`settings`], in which `ann` has `roles` and `app` has `permissions`.
fn stored(roles: &[&str], permissions: &[(Type, KeyRange)]) -> Stored {
    let permission = |(access, KeyRange { key, range_end }): (Type, KeyRange)| Permission {
        perm_type: access.into(),
        key,
        range_end,
    };
    let role =
        Role { key_permission: permissions.iter().cloned().map(permission).collect(), ..Role::default() };
    Stored {
        version: ClusterVersion::SEVENTH,
        users: [("ann".to_owned(), User { roles: Vec::from_iter(set(roles)), ..User::default() })].into(),
        roles: [("app".to_owned(), role)].into(),
        recorded: settings().items(),
        ..Stored::default()
    }
}

fn found(declared: &Declared, stored: &Stored, other: Answer) -> Vec<Finding> {
    let own = declared.digest().map_or(Answer::Nothing, Answer::Digest);
    let answers = Answers::from([(NodeId(1), own), (NodeId(2), other)]);
    findings::unrevoked(declared, stored, &answers, |_| false, |node_id| node_id.to_string())
}

#[test]
fn the_digest_is_stable_and_ignores_whether_a_password_can_be_read() {
    let mut declared = settings();
    let items = b"\0\x03ann\x01\x03app\x02\x03ann\x03app\x03\x03app\x02a/\x02a0";
    assert_eq!(declared.digest(), Some(HEXLOWER.encode(&Sha256::digest(items))));
    let roles = declared.users.remove("ann").unwrap().roles;
    declared.skipped.insert("ann".to_owned(), SkippedUser { path: "missing".into(), roles });
    assert_eq!(declared.digest(), settings().digest());
    assert_eq!(Declared::default().digest(), None);
}

#[test]
fn the_doctor_names_the_member_that_blocks_a_revocation() {
    let stored = stored(&["app"], &[(Type::Read, KeyRange::prefix("a/"))]);
    let mut narrowed = settings();
    narrowed.users.clear();
    for (answer, reason) in [
        (Answer::Down, "node 2 does not answer"),
        (Answer::Nothing, "node 2 declares no users or roles"),
        (Answer::Digest("other".to_owned()), "node 2 declares other users or roles"),
    ] {
        assert_eq!(found(&settings(), &stored, answer.clone()), []);
        let [finding] = &found(&narrowed, &stored, answer)[..] else { panic!("{reason}") };
        assert_eq!(finding.code, "revocation_blocked");
        assert!(finding.message.ends_with(&format!("{reason}: the user ann, the role app of the user ann")));
    }
    assert_eq!(found(&narrowed, &stored, Answer::Digest(narrowed.digest().unwrap())), []);

    let [gone] = &found(&Declared::default(), &stored, Answer::Nothing)[..] else { panic!() };
    assert!(gone.action.ends_with("`aspen user delete ann`, `aspen role delete app`"), "{gone:?}");

    let older = Stored { version: ClusterVersion::SIXTH, recorded: BTreeSet::new(), ..stored };
    let [note] = &found(&settings(), &older, Answer::Down)[..] else { panic!() };
    assert!(note.message.ends_with("below cluster version 7, and node 2 does not answer"), "{note:?}");
}

#[test]
fn each_excess_has_the_command_that_removes_it() {
    let declared = (Type::Read, KeyRange::prefix("a/"));
    let beside = |keys| stored(&["app"], &[declared.clone(), (Type::Readwrite, keys)]);
    for (stored, command) in [
        (stored(&["app", "root"], std::slice::from_ref(&declared)), "user revoke-role ann root"),
        (
            stored(&["app"], &[(Type::Readwrite, KeyRange::prefix("a/"))]),
            "role grant-permission app read --prefix a/",
        ),
        (beside(KeyRange::prefix("")), "role revoke-permission app --prefix ''"),
        (beside(KeyRange::key("a b")), "role revoke-permission app 'a b'"),
        (beside(KeyRange::span("b", "x")), "role revoke-permission app b x"),
        (beside(KeyRange::starting_at("b")), "role revoke-permission app --from-key b"),
        (beside(KeyRange::prefix("-b")), "role revoke-permission --prefix -- app -b"),
    ] {
        let [finding] = &found(&settings(), &stored, Answer::Down)[..] else { panic!("{command}") };
        assert_eq!(finding.code, "grants_exceed_settings");
        assert!(finding.action.ends_with(&format!("with `aspen {command}`")), "{finding:?}");
    }
}
