//! `aspen export` and `aspen import` with a directory, and imports that demand a plan.

use super::USAGE;
use super::etcd_habits::User;

const IMPORT: &str = "aspen import --dir config --prefix app/ --replace";

/// Returns the import that demands the plan of a dry run now.
fn planned(user: &User) -> String {
    let dry_run: serde_json::Value =
        serde_json::from_str(&user.runs(&format!("{IMPORT} --dry-run --json"), 0, "")).unwrap();
    format!("{IMPORT} --plan {}", dry_run["plan"].as_str().unwrap())
}

#[test]
fn files_reach_another_prefix_byte_for_byte_and_git_is_left_alone() {
    let user = User::of_serving_node();
    let files = r"mkdir -p config/.git config/a/b; echo ref >config/.git/HEAD; : >config/empty
        printf '\xef\xbb\xbfa\r\n' >'config/a/b/grüße 1'; head -c 70000 /dev/urandom >config/$'\xff'";
    user.runs(&format!("{files}; {IMPORT}"), 0, "imported 3 keys in one write");
    user.runs("aspen put app/leased 1 --ttl 1h; aspen export --prefix app/ --dir copy", 0, "");
    user.runs("diff -r -x .git config copy; test ! -e copy/.git; stat -c %a copy/empty", 0, "600");

    user.runs("aspen del --prefix app/a/; aspen put app/a file; aspen put app/empty full", 0, "");
    user.runs("aspen export --prefix app/ --dir config", USAGE, "--replace");
    user.runs("test -e config/a/b; test ! -s config/empty; chmod 755 config/empty", 0, "");
    user.runs("ln config/empty outside; aspen export --prefix app/ --dir config --replace", 0, "");
    assert_eq!(
        user.runs("cat config/{a,empty,.git/HEAD} outside; test -x config/empty", 0, ""),
        "filefullref\n"
    );
}

#[test]
fn keys_that_cannot_be_files_and_links_are_refused_before_anything_is_written() {
    let user = User::of_serving_node();
    for (keys, named) in
        [("../b", "../b"), ("b b/c", "b/c"), ("b B", "app/b"), (".git/x", ".git/x"), ("b//c", "b//c")]
    {
        let put =
            format!("aspen del --prefix app/ || true; for key in 0 {keys}; do aspen put app/$key 1; done");
        user.runs(&put, 0, "");
        user.runs("aspen export --prefix app/ --dir config", USAGE, named);
        user.runs("test ! -e config; test ! -e b", 0, "");
    }
    user.runs("aspen del --prefix app/; aspen put app/link/key new", 0, "");
    user.runs("mkdir config outside; echo secret >outside/key; ln -s ../outside config/link", 0, "");
    user.runs("aspen export --prefix app/ --dir config --replace", USAGE, "config/link is a link");
    user.runs(IMPORT, USAGE, "config/link is a link");
    assert_eq!(user.runs("aspen get app/link/key; cat outside/key", 0, ""), "newsecret\n");

    user.runs(&format!("rm config/link; {IMPORT}"), USAGE, "has no files");
    user.runs(
        &format!("touch config/a; mkdir config/.aspen-unfinished; {IMPORT}"),
        USAGE,
        "has not finished",
    );
    user.runs(
        &format!("aspen export --prefix app/ --dir config --replace; {IMPORT} --dry-run --exit-code"),
        0,
        "",
    );
}

#[test]
fn a_plan_is_refused_by_the_name_of_a_key_that_has_changed_since() {
    let user = User::of_serving_node();
    user.runs(&format!("mkdir config; echo 1 >config/edited; echo 1 >config/same; {IMPORT}"), 0, "");
    user.runs("echo 2 >config/edited", 0, "");
    for (hotfix, refusal) in [
        ("aspen put app/edited hotfix", "app/edited was written after the plan"),
        ("aspen put app/same hotfix", "app/same was written after the plan"),
        ("aspen put app/new hotfix", "app/new was written after the plan"),
        ("aspen del app/same", "app/same was deleted after the plan"),
        ("echo 3 >config/edited", "made for other files"),
    ] {
        let apply = planned(&user);
        user.runs(&format!("{hotfix}; aspen range --json >before"), 0, "");
        user.runs(&apply, 1, refusal);
        user.runs("aspen range --json | cmp - before", 0, "");
    }
    let apply = planned(&user);
    user.runs("aspen put elsewhere 1", 0, "");
    let said = user.runs(&apply, 0, "delete        app/new");
    user.runs(&format!("{apply}; {IMPORT} --dry-run --exit-code"), 0, "");
    user.runs(said.split_once("to undo this, run: ").unwrap().1, 0, "");
    assert_eq!(user.runs("aspen get app/edited; aspen get app/new", 0, ""), "hotfixhotfix");
}

#[test]
fn an_import_that_leaves_an_edit_unapplied_fails_unless_it_was_asked_to() {
    let user = User::of_serving_node();
    let import = "aspen import --dir config --prefix app/";
    user.runs("mkdir config; printf new | tee config/a >config/b; aspen put app/a old", 0, "");
    user.runs(import, 1, "--missing-only");
    user.runs(&format!("{import} --missing-only; aspen get app/a; aspen get app/b"), 0, "oldnew");
    user.runs(&format!("{import} --overwrite --json"), 0, r#""undo":"aspen "#);
    user.runs(&format!("aspen put app/a leased --ttl 1h; {import} --overwrite"), 1, "keep leased");
}

#[test]
fn a_large_import_says_first_that_it_is_not_atomic_and_a_part_of_it_leaves_the_plan_valid() {
    let user = User::of_serving_node();
    user.runs("mkdir config; for number in {1..300}; do echo $number >config/$number; done", 0, "");
    user.runs(&format!("{IMPORT} --dry-run"), 0, "may not be atomic");
    let apply = planned(&user);
    user.runs("mkdir part; cp config/1?? part; aspen import --dir part --prefix app/", 0, "in one write");
    let said = user.runs(&apply, 0, "imported 200 keys");
    assert!(said.lines().next().unwrap().contains("atomic"), "{said}");
    user.runs("aspen export --prefix app/ --dir copy; diff -r config copy", 0, "");
}

#[test]
fn the_undo_command_of_a_large_import_covers_no_write_of_another_program() {
    let user = User::of_serving_node();
    user.runs("mkdir config; for number in {1..3000}; do echo $number >config/$number; done", 0, "");
    user.runs("aspen client add other --token >other", 0, "");
    // Repeats the import until the other program has written between two of its writes.
    let beside = |flags: &str| {
        let hotfixes = format!("until [ -e ended ]; do aspen {flags} put app/hotfix 1 >/dev/null; done");
        let import = "aspen import --dir config --prefix app/ | tail -1 >last";
        let attempt =
            format!("rm -f ended; aspen del --prefix app/ || true; {hotfixes} & {import}; touch ended; wait");
        user.runs(
            &format!("for _ in {{1..20}}; do {attempt}; grep -q -e --by -e between last && break; done"),
            0,
            "",
        );
        user.runs("cat last", 0, "")
    };
    assert!(beside("").contains("other clients wrote in between"));
    user.runs(beside("--token-file other").split_once("run: ").unwrap().1, 0, "");
    assert_eq!(user.runs("aspen range --prefix app/ --keys-only", 0, ""), "app/hotfix\n");
}
