//! Programs that were written against a release keep working, and the data that it stored stays readable.

mod behaviour;
mod examples;
mod interface;
mod legacy_protocols;
mod releases;

use std::fs;
use std::path::Path;

use crate::support::releases::version_of;

/// The version of each release, with the text of one of its fixtures.
fn of_each_release(file: &str) -> Vec<(String, String)> {
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures");
    let mut releases = Vec::new();
    for entry in fs::read_dir(fixtures).unwrap().map(Result::unwrap) {
        if let Some(commit) = entry.file_name().to_str().unwrap().strip_prefix("release-") {
            let release = version_of(commit);
            let text = fs::read_to_string(entry.path().join(file));
            releases.push((
                release.to_owned(),
                text.unwrap_or_else(|error| panic!("{file} of {release}: {error}")),
            ));
        }
    }
    assert!(releases.len() >= 2, "only {} releases have fixtures", releases.len());
    releases.sort();
    releases
}
