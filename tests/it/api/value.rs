//! `GET /value`, which returns the bytes of one key.

use serde_json::json;

use super::authors::add_client;
use crate::support::bearer::headers;
use crate::support::http::request;
use crate::support::node::Node;

#[test]
fn a_value_is_a_download_with_its_revision_and_only_for_those_who_may_read_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = Node::new(1, dir.path(), &[]);
    node.start_serving();
    let page = "<!doctype html><script>alert(1)</script>\r\n";
    node.put("/a/../b c+ä", page);
    let path = "/value?key=/a/../b%20c%2B%C3%A4";
    let get = |headers: &str| request(node.http(), "GET", path, headers, b"");

    let found = get("accept: text/html\r\n");
    assert_eq!((found.status, &*found.body), (200, page));
    for header in [
        "etag: \"2\"",
        "content-type: application/octet-stream",
        "x-content-type-options: nosniff",
        "content-disposition: attachment",
        "content-security-policy: default-src 'none'; sandbox",
    ] {
        assert!(found.head.contains(header), "{header}: {found:?}");
    }
    let known = "if-none-match: \"1\", W/\"2\"\r\n";
    assert_eq!(get(known).status, 304);
    let other_client = headers(&add_client(&node, "web", &json!({"prefixes": ["other/"]})));
    assert_eq!([get(&other_client).status, get(&(other_client + known)).status], [403, 403]);

    node.put("/a/../b c+ä", "");
    node.put("k\u{fffd}", "another key");
    assert_eq!(["/value?key=k%FF", "/watch?key=k%FF"].map(|path| node.get(path).status), [400, 400]);
    assert_eq!(node.get("/value?key=a%2B%2B%2FvQ%3D%3D&encoding=base64").body, "another key");
    let emptied = get(known);
    assert_eq!((emptied.status, &*emptied.body), (200, ""));
    assert_eq!(
        ["/value?key=absent", "/value?key=", "/value"].map(|path| node.get(path).status),
        [404, 400, 400]
    );
}
