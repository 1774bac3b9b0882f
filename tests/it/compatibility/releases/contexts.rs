//! The file of contexts that a release has saved is read, and changed without a loss.
//!
//! No command here may contact a node, because the addresses in the file belong to no test.

use std::fs;

use serde_json::{Value, json};

use super::{fixture, output_of, read_json};
use crate::support::programs;

fn assert_listed_and_changed(release: &str) {
    let sample = format!("{release}/contexts.json");
    let home = tempfile::tempdir().unwrap();
    let directory = home.path().join(".config/aspen");
    let file = directory.join("contexts.json");
    fs::create_dir_all(&directory).unwrap();
    fs::copy(fixture(&sample), &file).unwrap();
    let context =
        |words: &[&str]| output_of(programs::aspen().env("HOME", home.path()).arg("context").args(words));

    // The samples have the same contexts. That of 0.1.8 spells out every field and scheme, as the list does.
    let listed: Value = serde_json::from_str(&context(&["list", "--json"])).unwrap();
    assert_eq!(listed, read_json("0.1.8/contexts.json"));
    let table = context(&["list"]);
    let rows: Vec<Vec<&str>> = table.lines().skip(1).map(|row| row.split_whitespace().collect()).collect();
    assert_eq!(rows.len(), 2, "{table}");
    assert_eq!(rows[0], ["home", "https://berlin.example.com:4600", "-"]);
    assert_eq!(rows[1], ["*", "work", "http://127.0.0.1:4611,http://127.0.0.1:4612", "-"]);

    // The release refuses a field that it does not know, so a further one would break a downgrade.
    context(&["use", "home"]);
    let mut expected = read_json(&sample);
    expected["current"] = json!("home");
    assert_eq!(serde_json::from_slice::<Value>(&fs::read(&file).unwrap()).unwrap(), expected);
}

#[test]
fn the_contexts_of_0_1_8_are_listed_and_outlast_a_change() {
    assert_listed_and_changed("0.1.8");
}

#[test]
fn the_contexts_of_0_1_9_are_listed_and_outlast_a_change() {
    assert_listed_and_changed("0.1.9");
}

#[test]
fn the_contexts_of_0_2_0_are_listed_and_outlast_a_change() {
    assert_listed_and_changed("0.2.0");
}
