//! The record of declared users that a release has stored is still in force, and so are clients' prefixes to
//! read.
//!
//! The node of `data-dir-declared.tar.gz` declared [`KEPT`] and the user `early`. Commands added the user
//! `by-hand`, and the client `web`. After a clean stop, the node also declared the user `late`, the client
//! got a second prefix to read, and the node was killed.

use std::fs;

use serde_json::json;

use super::{assert_verifies, etcd, unpacked};
use crate::support::wait_until;

const KEPT: &str = "
users.kept = { roles = ['app'] }
roles.app = { read_write = ['app/'], read = ['shared/'] }
";

#[test]
fn the_users_that_0_2_0_declared_are_revoked_once_they_leave_the_settings() {
    let base = tempfile::tempdir().unwrap();
    let mut node = unpacked("0.2.0/data-dir-declared.tar.gz", base.path());
    assert_verifies(&node.dir);

    println!("phase: a node that declares nothing keeps all");
    node.start_serving();
    assert_eq!(
        etcd(&node, "auth/user/list", &json!({}))["users"],
        json!(["by-hand", "early", "kept", "late"])
    );
    let clients = node.get("/clients").ok();
    assert_eq!(clients["clients"][0]["rights"]["prefixes"], json!(["web/"]));
    assert_eq!(clients["clients"][0]["rights"]["read_prefixes"], json!(["shared/", "services/"]));
    assert!(node.terminate().success(), "{}", node.log());

    println!("phase: only the recorded users are revoked");
    let settings = base.path().join("aspen.toml");
    fs::write(&settings, KEPT).unwrap();
    let mut node = node.with_flags(["--config", settings.to_str().unwrap()]);
    node.start_serving();
    wait_until("two users are left", || {
        etcd(&node, "auth/user/list", &json!({}))["users"] == json!(["by-hand", "kept"])
    });
}
