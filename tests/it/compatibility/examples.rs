//! Replays the examples of each release's HTTP documentation.
//!
//! A reply may have more fields than it had, and other wording in its messages. Every other difference is
//! listed here with its reason.

use std::thread;

use serde_json::Value;

use super::of_each_release;
use crate::documentation::http_api::{matches, replay};

/// Fields whose text is for people.
const PROSE: [&str; 4] = ["message", "action", "detail", "reason"];

/// A new store of this release was at revision 0. etcd's clients need it to be at 1, so every revision that
/// the store assigns is one higher.
const COUNTS_FROM_ZERO: &str = "0.1.0";

/// A replay mostly waits for its watches to end, so this many together need less than one core.
const PARALLEL_REPLAYS_COUNT: usize = 3;

/// A text in the documented replies of a release that differs today.
struct Difference {
    release: &'static str,
    documented: &'static str,
    today: &'static str,
}

const DIFFERENCES: &[Difference] = &[
    // The limit is 6 MiB, so the example's 5 MB of zeros are read, and refused as JSON.
    Difference {
        release: "0.1.0",
        documented: r#""code":"body_too_large","message":"the body has more than the 4194304 bytes that a request may have","action":"split the request into smaller ones","details":{"max_bytes":4194304}"#,
        today: r#""code":"bad_json""#,
    },
    // A new cluster has the newest version, and its members support it.
    Difference { release: "0.1.1", documented: r#""cluster_version":1"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.1", documented: r#""supports_version":1"#, today: r#""supports_version":…"#
    },
    Difference { release: "0.1.2", documented: r#""cluster_version":3"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.2", documented: r#""supports_version":3"#, today: r#""supports_version":…"#
    },
    Difference { release: "0.1.3", documented: r#""cluster_version":4"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.3", documented: r#""supports_version":4"#, today: r#""supports_version":…"#
    },
    Difference { release: "0.1.4", documented: r#""cluster_version":5"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.4", documented: r#""supports_version":5"#, today: r#""supports_version":…"#
    },
    Difference { release: "0.1.5", documented: r#""cluster_version":5"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.5", documented: r#""supports_version":5"#, today: r#""supports_version":…"#
    },
    Difference { release: "0.1.6", documented: r#""cluster_version":5"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.6", documented: r#""supports_version":5"#, today: r#""supports_version":…"#
    },
    Difference { release: "0.1.7", documented: r#""cluster_version":5"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.7", documented: r#""supports_version":5"#, today: r#""supports_version":…"#
    },
    Difference { release: "0.1.8", documented: r#""cluster_version":6"#, today: r#""cluster_version":…"# },
    Difference {
        release: "0.1.8", documented: r#""supports_version":6"#, today: r#""supports_version":…"#
    },
];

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

fn raise_revisions(pattern: &mut Value) {
    /// A restore adds this much to the revision.
    const RESTORED: u64 = 1_000_000_000;
    match pattern {
        Value::Array(items) => items.iter_mut().for_each(raise_revisions),
        Value::Object(fields) => {
            // A restored key keeps the `create_revision` that the example's request gave it.
            let is_restored = fields.get("mod_revision").and_then(Value::as_u64) > Some(RESTORED);
            for (name, value) in fields {
                match (name.as_str(), value.as_u64()) {
                    ("create_revision", _) if is_restored => {}
                    ("revision" | "create_revision" | "mod_revision", Some(revision)) => {
                        *value = (revision + 1).into();
                    }
                    _ => raise_revisions(value),
                }
            }
        }
        _ => {}
    }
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
                // The releases document 0, but a node may be applying an entry of its own at that moment.
                "lag_entries" => reply.is_u64(),
                _ => fits(value, reply),
            })
        }),
        _ => pattern == reply,
    }
}

fn is_compatible(release: &str, documented: &str, reply: &str) -> bool {
    let Some(mut pattern) = pattern(documented) else { return matches(documented, reply) };
    if release == COUNTS_FROM_ZERO {
        raise_revisions(&mut pattern);
    }
    serde_json::from_str(reply).is_ok_and(|reply| fits(&pattern, &reply))
}

/// Replays a release's document on a new node, and describes each reply that is not compatible.
fn incompatible_replies(release: &str, document: &str) -> Vec<String> {
    let mut document = document.to_owned();
    for Difference { documented, today, .. } in DIFFERENCES.iter().filter(|listed| listed.release == release)
    {
        assert!(document.contains(documented), "{release} does not document {documented}");
        document = document.replace(documented, today);
    }
    let mut broken = Vec::new();
    for (example, reply) in replay(&document) {
        let (line, command, documented) = (example.line, &example.command, example.reply.trim_end());
        if !is_compatible(release, documented, &reply) {
            broken.push(format!(
                "{release}, line {line}:\n$ {command}\ndocumented: {documented}\nanswered:   {reply}"
            ));
        }
    }
    broken
}

#[test]
fn documented_examples_of_each_release_get_compatible_replies() {
    let mut broken = Vec::new();
    for releases in of_each_release("http-api.md").chunks(PARALLEL_REPLAYS_COUNT) {
        thread::scope(|scope| {
            let replays: Vec<_> = releases
                .iter()
                .map(|(release, document)| scope.spawn(|| incompatible_replies(release, document)))
                .collect();
            broken.extend(replays.into_iter().flat_map(|replay| replay.join().unwrap()));
        });
    }
    assert!(broken.is_empty(), "{}", broken.join("\n\n"));
}

#[test]
fn only_further_fields_and_other_wording_are_compatible() {
    let documented = r#"{"revision":1,"id":"a…","at":…,"kvs":[{"more":false}],"message":"is \"…\"",…}"#;
    let reply = r#"{"revision":1,"id":"ab","at":null,"kvs":[{"more":false,"new":1}],"message":"other"}"#;
    assert!(is_compatible("any", documented, reply));
    for (right, wrong) in
        [(":1,", ":2,"), ("ab", "b"), ("\"at\"", "\"on\""), ("more", "less"), ("}]", "},{}]")]
    {
        assert!(!is_compatible("any", documented, &reply.replace(right, wrong)), "{wrong}");
    }
    assert!(!is_compatible(COUNTS_FROM_ZERO, documented, reply));
    assert!(is_compatible(COUNTS_FROM_ZERO, documented, &reply.replace(":1,", ":2,")));
}

#[test]
fn the_lag_may_be_any_number() {
    let fits_lag = |reply| is_compatible("0.1.3", r#"{"lag_entries":0}"#, reply);
    assert!(fits_lag(r#"{"lag_entries":1}"#) && !fits_lag(r#"{"lag_entries":"1"}"#) && !fits_lag("{}"));
}

#[test]
fn omitted_fields_may_be_between_others_or_after_an_object() {
    assert_eq!(pattern(r#"{"a":1,…,"b":{…}…}"#), Some(serde_json::json!({ "a": 1, "b": {} })));
}
