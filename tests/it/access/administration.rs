//! Who may administer a node that asks for no token, over real connections of other users of the machine.

use std::os::unix::process::CommandExt;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::http::request;
use crate::support::node::Node;
use crate::support::skipped;

/// A user that owns nothing here.
const OTHER_USER: u32 = 47_110;

/// What another user of the machine is answered: status and body.
fn ask_as_other_user(url: &str, body: Option<&Value>) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--max-time", "20", "-w", "\n%{http_code}", url]).uid(OTHER_USER).gid(OTHER_USER);
    if let Some(body) = body {
        curl.args(["-H", "content-type: application/json", "-d", &body.to_string()]);
    }
    let answer = curl.current_dir("/").output().expect("curl runs");
    let text = String::from_utf8_lossy(&answer.stdout).into_owned();
    let (body, status) = text.rsplit_once('\n').expect("curl prints the status behind the body");
    (status.parse().expect("a status is a number"), body.to_owned())
}

#[test]
fn other_users_of_the_machine_read_and_write_keys_and_administer_nothing() {
    let test = "other_users_of_the_machine_read_and_write_keys_and_administer_nothing";
    if !rustix::process::geteuid().is_root() {
        return skipped(test, "needs root, to ask as another user");
    }
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let url = |path: &str| format!("http://{}{path}", node.http());

    let put = json!({ "put": { "key": "k", "value": "v" } });
    assert_eq!(ask_as_other_user(&url("/write"), Some(&put)).0, 200);
    assert_eq!(ask_as_other_user(&url("/cluster"), None).0, 200);

    let operations = [
        ("/backup", None),
        ("/backup/catalog", None),
        ("/backup/progress", Some(json!({ "behind_ms": 0 }))),
        ("/backup/stored", Some(json!({ "location": "nowhere" }))),
        ("/tickets", Some(json!({}))),
        ("/restore", Some(json!({ "abort": {} }))),
        ("/change-membership", Some(json!({ "remove": [1] }))),
        ("/nodes/1/log-filter", Some(json!({ "filter": "trace" }))),
        ("/nodes/1/support-bundle", None),
    ];
    for (path, body) in &operations {
        let (status, answer) = ask_as_other_user(&url(path), body.as_ref());
        assert_eq!(status, 403, "{path}: {answer}");
        let error: Value = serde_json::from_str(&answer).unwrap();
        assert_eq!(error["error"]["code"], "not_operator", "{path}: {answer}");
        assert!(answer.contains("log in as a user with the role root"), "{path}: {answer}");
        assert!(answer.contains(&OTHER_USER.to_string()) && answer.contains("sudo"), "{path}: {answer}");
    }
    assert_eq!(node.get("/tickets").ok()["tickets"], json!([]));
    // Root, who runs the node, may.
    node.get("/nodes/1/support-bundle").ok();
}

#[test]
fn web_page_cannot_have_a_browser_fetch_a_backup() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    // As for an image on the page: a plain GET, to an address.
    let headers = "sec-fetch-site: cross-site\r\nsec-fetch-mode: no-cors\r\n";
    let answer = request(node.http(), "GET", "/backup", headers, b"");
    assert_eq!((answer.status, &answer.json()["error"]["code"]), (403, &json!("not_from_pages")));
}
