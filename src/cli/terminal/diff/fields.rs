//! Finds the fields in which two JSON values differ.
//!
//! Numbers and strings are compared and shown as they are written, so that no difference is rounded away.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;
use similar::ChangeTag;

/// A field with a longer path is shown as a whole. Each row repeats its path, so this limits the size of the
/// output, and also the depth of the recursion.
const PATH_MAX_BYTES: usize = 256;

type Rows = Vec<(ChangeTag, String)>;

/// Returns a row `PATH: VALUE` for the old and for the new value of each changed field. There are no rows
/// unless both values are objects or both are arrays, and none if they differ only in their layout.
pub(super) fn changed(old: &[u8], new: &[u8]) -> Rows {
    let mut rows = Rows::new();
    if let [Ok(old), Ok(new)] = [old, new].map(serde_json::from_slice::<&RawValue>) {
        compare_parts("", old, new, &mut rows);
    }
    rows
}

/// Compares two objects or two arrays part by part. Returns false for any other pair.
fn compare_parts(path: &str, old: &RawValue, new: &RawValue, rows: &mut Rows) -> bool {
    let texts = [old.get(), new.get()];
    if let [Ok(old), Ok(new)] = texts.map(serde_json::from_str::<BTreeMap<String, &RawValue>>) {
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            compare(&format!("{path}.{}", label(name)), old.get(name).copied(), new.get(name).copied(), rows);
        }
    } else if let [Ok(old), Ok(new)] = texts.map(serde_json::from_str::<Vec<&RawValue>>) {
        for index in 0..old.len().max(new.len()) {
            compare(&format!("{path}[{index}]"), old.get(index).copied(), new.get(index).copied(), rows);
        }
    } else {
        return false;
    }
    true
}

fn compare(path: &str, old: Option<&RawValue>, new: Option<&RawValue>, rows: &mut Rows) {
    if let (Some(old), Some(new)) = (old, new)
        && (old.get() == new.get() || (path.len() <= PATH_MAX_BYTES && compare_parts(path, old, new, rows)))
    {
        return;
    }
    for (tag, value) in [(ChangeTag::Delete, old), (ChangeTag::Insert, new)] {
        // A string of JSON has no raw line end, so joining the lines changes only the layout.
        let text = value.map(|value| Vec::from_iter(value.get().lines().map(str::trim)).join(" "));
        rows.extend(text.map(|text| (tag, format!("{path}: {text}"))));
    }
}

/// Quotes a name that could be mistaken for a longer path, as `jq` does.
fn label(name: &str) -> String {
    let is_plain = !name.is_empty() && name.chars().all(|it| it.is_alphanumeric() || "_-".contains(it));
    if is_plain { name.to_owned() } else { serde_json::Value::from(name).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(old: &str, new: &str) -> Vec<String> {
        changed(old.as_bytes(), new.as_bytes())
            .into_iter()
            .map(|(tag, text)| format!("{tag}{text}"))
            .collect()
    }

    #[test]
    fn only_changed_fields_are_shown_with_their_paths() {
        let old = r#"{"db":{"host":"a","port":1},"id":18446744073709551616,"gone":[1],"a.b":[0,{"c":1}]}"#;
        let new = r#"{"id":18446744073709551617, "db":{"port":1,"host":"b"},"a.b":[0,{"c":null},{
            "d": 1}]}"#;
        let expected = [
            r#"-."a.b"[1].c: 1"#,
            r#"+."a.b"[1].c: null"#,
            r#"+."a.b"[2]: { "d": 1}"#,
            r#"-.db.host: "a""#,
            r#"+.db.host: "b""#,
            "-.gone: [1]",
            "-.id: 18446744073709551616",
            "+.id: 18446744073709551617",
        ];
        assert_eq!(shown(old, new), expected);
    }

    #[test]
    fn other_values_and_a_changed_layout_are_left_to_the_diff_of_lines() {
        for (old, new) in [("1", "2"), ("{}", "[]"), ("{}", "{"), (r#"{"a":1,"b":2}"#, r#"{"b":2, "a":1}"#)] {
            assert!(shown(old, new).is_empty(), "{old} {new}");
        }
    }

    #[test]
    fn deep_value_does_not_overflow_the_stack() {
        let nested = |inner| format!("{}{inner}{}", "[".repeat(20_000), "]".repeat(20_000));
        assert_eq!(shown(&nested(1), &nested(2)).len(), 2);
    }
}
