//! Finds the fixtures of a release. Tests name a release by its version, but its directory is named after its
//! commit.

use std::path::{Path, PathBuf};

/// The version and the commit of each release that has a directory `tests/fixtures/release-COMMIT`.
const RELEASES: &[(&str, &str)] = &[
    ("0.1.0", "9a7cb37"),
    ("0.1.1", "7a7473f"),
    ("0.1.2", "e7f28e7"),
    ("0.1.3", "d3cc058"),
    ("0.1.4", "cd91eba"),
    ("0.1.5", "5da5aa8"),
    ("0.1.6", "26c09ae"),
    ("0.1.7", "6f9cbf0"),
    ("0.1.8", "e13a636f"),
    ("0.1.9", "7c21ffa0"),
    ("0.2.0", "54f2821c"),
];

/// The commit of a release.
pub fn commit_of(version: &str) -> &'static str {
    let release = RELEASES.iter().find(|(listed, _)| *listed == version);
    release.unwrap_or_else(|| panic!("add release {version} to RELEASES in {}", file!())).1
}

/// The version of each release.
pub fn versions() -> impl Iterator<Item = &'static str> {
    RELEASES.iter().map(|(version, _)| *version)
}

/// A file of a release, such as `0.1.1/backup.aspen`.
pub fn fixture(name: &str) -> PathBuf {
    let (version, file) = name.split_once('/').expect("the name begins with a version and a slash");
    let commit = commit_of(version);
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/release-{commit}/{file}"))
}
