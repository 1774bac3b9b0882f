//! Replays the examples of the last release's HTTP documentation.
//!
//! A reply may have more fields than it had, and other wording in its messages. Any other difference is a
//! break, so the changelog's upgrade steps must name the route.

use serde_json::Value;

use crate::documentation::http_api::{DOCUMENTED, matches, replay};

const RELEASE: &str = include_str!("../../fixtures/baseline/release");
const DOCUMENT: &str = include_str!("../../fixtures/baseline/http-api.md");
const CHANGELOG: &str = include_str!("../../../CHANGELOG.md");

/// Fields whose text is for people.
const PROSE: [&str; 4] = ["message", "action", "detail", "reason"];

/// Fields that may be any number. A node may be applying an entry of its own, and a new cluster has the
/// newest version.
const ANY_NUMBER: [&str; 3] = ["lag_entries", "cluster_version", "supports_version"];

/// Parses a documented reply. `…` in place of a value becomes the string `"…"`, and in place of fields it is
/// dropped.
fn pattern(documented: &str) -> Option<Value> {
    let (mut json, mut in_string, mut is_escaped) = (String::new(), false, false);
    let documented = documented.replace(",…}", "}").replace(",…,\"", ",\"").replace("{…}", "{}");
    for character in documented.replace("}…}", "}}").replace("}…]", "},…]").chars() {
        match character {
            '…' if !in_string => json += "\"…\"",
            _ => json.push(character),
        }
        in_string ^= character == '"' && !is_escaped;
        is_escaped = character == '\\' && !is_escaped;
    }
    serde_json::from_str(&json).ok().filter(Value::is_object)
}

/// Whether a program that expects the pattern understands the reply.
fn fits(pattern: &Value, reply: &Value) -> bool {
    match (pattern, reply) {
        (Value::String(text), _) if text == "…" => true,
        (Value::String(text), Value::String(reply)) => matches(text, reply),
        (Value::Array(items), Value::Array(reply)) if items.last().is_some_and(|last| last == "…") => {
            items.len() <= reply.len() + 1 && items.iter().zip(reply).all(|(item, reply)| fits(item, reply))
        }
        (Value::Array(items), Value::Array(reply)) => {
            items.len() == reply.len() && items.iter().zip(reply).all(|(item, reply)| fits(item, reply))
        }
        (Value::Object(fields), Value::Object(reply)) => fields.iter().all(|(name, value)| {
            reply.get(name).is_some_and(|reply| match name.as_str() {
                name if PROSE.contains(&name) => reply.is_string(),
                name if ANY_NUMBER.contains(&name) => reply.is_u64(),
                _ => fits(value, reply),
            })
        }),
        _ => pattern == reply,
    }
}

fn is_compatible(documented: &str, reply: &str) -> bool {
    let Some(pattern) = pattern(documented) else { return matches(documented, reply) };
    serde_json::from_str(reply).is_ok_and(|reply| fits(&pattern, &reply))
}

/// Whether the changelog's steps for an upgrade from `release` name the route that a command calls, as in
/// `GET /nodes/{id}`.
fn is_listed(changelog: &str, release: &str, command: &str) -> bool {
    let Some((_, rest)) = changelog.split_once(&format!("### Upgrading from {release}\n")) else {
        return false;
    };
    let steps = rest.lines().take_while(|line| !line.starts_with("## ") && !line.starts_with("### "));
    let Some((_, url)) = command.split_once(DOCUMENTED) else { return false };
    let called: Vec<_> = url.split([' ', '?', '\'', '"', '\n']).next().unwrap().split('/').collect();
    steps.flat_map(|line| line.split('`').skip(1).step_by(2)).any(|span| {
        let route: Vec<_> = span.rsplit(' ').next().unwrap().split('/').collect();
        route.len() == called.len()
            && route
                .iter()
                .zip(&called)
                .all(|(segment, called)| segment == called || segment.starts_with('{'))
    })
}

#[test]
fn documented_examples_of_the_last_release_get_compatible_replies() {
    let (release, mut broken) = (RELEASE.trim(), Vec::new());
    for (example, reply) in replay(DOCUMENT) {
        let (line, command, documented) = (example.line, &example.command, example.reply.trim_end());
        if !is_compatible(documented, &reply) && !is_listed(CHANGELOG, release, command) {
            broken.push(format!("line {line}:\n$ {command}\ndocumented: {documented}\nanswered:   {reply}"));
        }
    }
    assert!(
        broken.is_empty(),
        "restore these replies, or name their routes under \"### Upgrading from {release}\" in CHANGELOG.md:\n\n{}",
        broken.join("\n\n")
    );
}

#[test]
fn only_the_upgrade_steps_from_the_last_release_list_a_break() {
    let changelog = "### Upgrading from 2.0\n`GET /nodes/{id}`, /read\n### Added\n`POST /write`\n\
                     ### Upgrading from 1.0\n`GET /cluster`\n";
    let lists = |path| is_listed(changelog, "2.0", &format!("curl -s 'http://{DOCUMENTED}{path}?a=1'"));
    assert!(lists("/nodes/1"));
    for path in ["/nodes/1/elect", "/read", "/write", "/cluster"] {
        assert!(!lists(path), "{path}");
    }
}

#[test]
fn only_further_fields_and_other_wording_are_compatible() {
    let documented = r#"{"revision":1,"id":"a…","at":…,"kvs":[{"more":false}],"message":"is \"…\"",…}"#;
    let reply = r#"{"revision":1,"id":"ab","at":null,"kvs":[{"more":false,"new":1}],"message":"other"}"#;
    assert!(is_compatible(documented, reply));
    for (right, wrong) in
        [(":1,", ":2,"), ("ab", "b"), ("\"at\"", "\"on\""), ("more", "less"), ("}]", "},{}]")]
    {
        assert!(!is_compatible(documented, &reply.replace(right, wrong)), "{wrong}");
    }
}

#[test]
fn the_lag_may_be_any_number() {
    let fits_lag = |reply| is_compatible(r#"{"lag_entries":0}"#, reply);
    assert!(fits_lag(r#"{"lag_entries":1}"#) && !fits_lag(r#"{"lag_entries":"1"}"#) && !fits_lag("{}"));
}

#[test]
fn omitted_fields_may_be_between_others_or_after_an_object() {
    assert_eq!(pattern(r#"{"a":1,…,"b":{…}…}"#), Some(serde_json::json!({ "a": 1, "b": {} })));
}
