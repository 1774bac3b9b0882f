//! Everyday commands in a real shell, and the mistakes that people make with them.

use std::fs;

use super::etcd_habits::User;
use super::{REFUSED, USAGE, assert_parts};

#[test]
fn put_takes_a_file_a_ttl_and_a_condition() {
    let user = User::of_serving_node();
    user.runs(r"printf '\xff\r\n' > cert; aspen put cert --file=cert; aspen get cert | cmp - cert", 0, "");
    user.runs("aspen put cert --file missing", USAGE, "cannot read missing");
    user.runs("aspen put cert new --if-absent --ttl 1h", 1, "already exists");
    assert_eq!(user.runs("aspen get cert | cmp - cert; aspen lease list", 0, ""), "");
    user.runs("aspen put owner ann --if-absent --ttl 1h", 0, "expires in 3600 s");

    let owner: serde_json::Value = serde_json::from_str(&user.runs("aspen get owner --json", 0, "")).unwrap();
    let hex = owner["lease_hex"].as_str().unwrap();
    user.runs(&format!("aspen lease show {hex}"), 0, "owner");
    user.runs(&format!("! aspen put a 1 --lease {}", owner["lease"]), 0, &format!("pass {hex}"));
    let first_event = "exec 3< <(exec aspen watch owner --from 1 --json); head -1 <&3; kill $!";
    user.runs(first_event, 0, &format!(r#""lease_hex":"{hex}"}}}}]"#));
    let txn =
        r#"echo '{"success":[{"get":{"key":"owner"}},{"put":{"key":"b","value":"1"}}]}' | aspen txn --json"#;
    user.runs(
        txn,
        0,
        &format!(r#""lease_hex":"{hex}"}}],"more":false}}}},{{"put":{{}}}}],"replayed":false"#),
    );
    user.runs("! aspen lease revoke 255", 0, "pass ff");
}

#[test]
fn likely_mistakes_stop_the_command_and_name_the_choice() {
    let user = User::of_serving_node();
    user.runs("aspen put a kept; aspen role add app; touch empty", 0, "");
    for (line, choice) in [
        ("aspen put a --from-file=b", "write -- before it"),
        ("aspen put a -f --json", r#"{"error":"#),
        ("aspen put a @empty", "use --file"),
        ("false | aspen put a -", "--allow-empty"),
        ("aspen put a --file empty --json", "--allow-empty"),
        ("aspen put a 1 --lease 0", "--ttl"),
        ("aspen export --prefix typo/", "--allow-empty"),
        ("aspen del --prefix 'app/*'", "--literal"),
        ("aspen client add app --prefix 'app/*'", "--literal"),
        ("aspen role grant-permission app read app/", "--literal"),
        ("aspen watch app/ --sync -- true", "--literal"),
        ("aspen lock '' -- true", "--literal"),
        ("aspen range --from b --to a", "--literal"),
    ] {
        user.runs(line, USAGE, choice);
    }
    user.runs("aspen get a --json", 0, r#""value":"kept""#);
    user.runs("aspen put a -- --flag; aspen put a -5; aspen put a @ann; aspen put a -----BEGIN", 0, "");
    user.runs(
        "aspen put a ''; true | aspen put a - --allow-empty; aspen export --prefix b --allow-empty",
        0,
        "",
    );
    user.runs("aspen put 'dns/*/a' 1; aspen put 'dns/*/b' 1", 0, "");
    user.runs("aspen range --prefix 'dns/*/' --limit 1 --literal", 0, "--limit 1 --literal --rev");
    user.runs("aspen del --prefix 'dns/*/' --literal", 0, "deleted 2 keys");
}

#[test]
fn a_prefix_deletes_longer_names_only_on_request() {
    let user = User::of_serving_node();
    user.runs("for key in app app/a app-test/a db db/a db2; do aspen put $key 1; done", 0, "");
    user.runs("aspen del --prefix app", USAGE, "such as app-test/a");
    user.runs("aspen del --prefix db --dry-run", USAGE, "such as db2");
    user.runs("aspen del --prefix app-; aspen del --prefix app", 0, "deleted 2 keys");
    user.runs("aspen export --prefix db >db.json; aspen put db3 1", 0, "");
    user.runs("aspen import --file db.json --replace", USAGE, "such as db3");
    user.runs("aspen import --file db.json --replace --include-longer-names", 0, "deleted 1 key");
    user.runs("aspen del --prefix db --include-longer-names", 0, "deleted 3 keys");
}

#[test]
fn a_restore_leaves_protected_keys_open_only_on_request() {
    let (source, user) = (User::of_serving_node(), User::of_serving_node());
    let add_root = "echo pw | aspen user add root --new-password-file -";
    let protect = "aspen user grant-role root root; aspen auth enable";
    let said = source.runs(&format!("aspen put a 1; {add_root}; {protect}; aspen backup copy; pwd"), 0, "");
    let restore = format!("aspen restore {}/copy", said.lines().last().unwrap());
    user.runs(&format!("{restore} --key a"), REFUSED, "--unprotected");
    user.runs(&format!("{add_root}; {restore} --users add"), REFUSED, "user grant-role root root");
    assert_eq!(user.runs("aspen range", 0, ""), "");
    user.runs(&format!("{restore} --key a --unprotected"), 0, "1 created");
    let decrypt = format!("{restore} --identity key --output plain");
    user.runs(&format!("touch key; {decrypt}"), USAGE, "--recipient");
    user.runs("! ls plain*", 0, "");
}

#[test]
fn a_pipe_gets_whole_values_and_no_padding_to_their_length() {
    let user = User::of_serving_node();
    user.runs("aspen put b short", 0, "");
    for length in [100, 70_000] {
        let value = "x".repeat(length);
        user.runs(&format!("aspen put a {value}"), 0, "");
        for line in [
            "aspen range",
            "aspen history a",
            r#"echo '{"success":[{"get":{"key":"a"}}]}' | aspen txn"#,
            "exec 3< <(exec aspen watch a --from 1); head -$(aspen history a --json | wc -l) <&3; kill $!",
        ] {
            assert!(user.runs(line, 0, &value).len() < length + 2_000, "{line}");
        }
    }
}

#[test]
fn a_table_of_several_pages_has_one_header() {
    let user = User::of_serving_node();
    user.runs("mkdir many; for n in $(seq 1001 3100); do printf $n >many/$n; done", 0, "");
    user.runs("aspen import --dir many --prefix p/", 0, "");
    user.runs("aspen range --prefix p/ | awk 'NR > 1 { print $2 }' | diff - <(seq 1001 3100)", 0, "");
}

#[test]
fn an_edit_keeps_the_lease_and_a_refused_one_keeps_the_text() {
    let user = User::of_serving_node();
    user.runs("EDITOR='echo one >' aspen edit new; aspen get new | wc -c", 0, "\n3\n");
    user.runs("aspen put a 1 --ttl 1h; EDITOR='sed -i s/1/2/' aspen edit a", 0, "");
    assert_parts(&user.runs("aspen get a --json", 0, "lease_hex"), &[r#""value":"2""#]);
    user.runs("EDITOR=true aspen edit a", 0, "nothing was written");
    user.runs("EDITOR=': >' aspen edit a", USAGE, "is empty");
    user.runs(r"printf '\0' | aspen put binary -; aspen edit binary", USAGE, "not text");
    user.runs("! ls aspen-edit-*", 0, "");

    for (key, editor, code) in [
        ("a", "aspen put a theirs; echo mine >", 1),
        ("b", "aspen put b theirs; echo mine >", 1),
        ("a", "echo mine > $1; false", USAGE),
    ] {
        let said = user.runs(&format!("EDITOR='{editor}' aspen edit {key}"), code, "your text is in ");
        let file = said.split("your text is in ").nth(1).unwrap().lines().next().unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), "mine\n");
        user.runs(&format!("aspen get {key}"), 0, "theirs");
    }
}

#[test]
fn a_lock_passes_its_key_and_names_its_holder_to_those_who_give_up() {
    let user = User::of_serving_node();
    let fence = r#"aspen get $ASPEN_LOCK_KEY --json | grep "create_revision.:$ASPEN_LOCK_REVISION,""#;
    user.runs(&format!("aspen lock job --wait 0 -- sh -c '{fence}'"), 0, "job/");
    for wait in ["0", "100ms"] {
        let second = format!("aspen lock job --wait {wait} --ttl 1h -- true");
        user.runs(&format!("aspen lock job --holder berlin -- {second}"), 1, "held by berlin");
    }
    assert_eq!(user.runs("aspen range", 0, ""), "", "no place in the queue is left");
}

#[test]
fn a_watch_runs_at_the_start_once_for_each_revision_and_until_a_failure() {
    let user = User::of_serving_node();
    user.runs("aspen put app/a 1; aspen put app/b 2", 0, "");
    let script = "echo $ASPEN_EVENT $ASPEN_REVISION; case $ASPEN_EVENT in \
        start) aspen del --prefix app/;; delete) aspen put app/c 3;; put) exit 7;; esac > /dev/null";
    let watch =
        format!("aspen watch --prefix app/ --initial --per-revision --exit-on-failure -- sh -c '{script}'");
    user.runs(&watch, 7, "start 3\ndelete 4\nput 5\naspen: the command sh failed for revision 5");
    user.runs("aspen watch app/c --initial --exit-on-failure -- sh -c 'exit $ASPEN_VALUE'", 3, "failed");
}

#[test]
fn a_limited_client_lists_the_keys_that_it_may_read() {
    let user = User::of_serving_node();
    user.runs("for key in a/1 b/1 c/1; do aspen put $key 1; done", 0, "");
    user.runs("aspen client add app --prefix c/ --read-prefix a/ --token >app", 0, "");
    assert_eq!(user.runs("aspen --token-file app range --keys-only 2>note", 0, ""), "a/1\nc/1\n");
    user.runs("cat note", 0, "only those under a/, c/");
    user.runs("aspen --token-file app range --prefix b/", super::REFUSED, "may not read");
}
