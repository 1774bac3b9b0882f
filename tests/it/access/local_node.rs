//! `aspen` on the machine of a node.

use std::fs;

use super::write_secret;
use crate::support::node::Node;
use crate::support::tunnel::aspen;

#[test]
fn the_token_of_the_local_node_is_sent_to_it_and_to_no_given_address() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let [token, other, settings] = ["token", "other", "aspen.toml"].map(|name| dir.join(name));
    write_secret(&token, "the-token-of-this-node");
    write_secret(&other, "the-token-of-another-node");
    let mut node = Node::new(1, dir, &["--http-token-file", token.to_str().unwrap()]);
    node.start_serving();
    let addr = node.http().to_string();
    let exit_code = |token_file: &str, flags: &[&str]| {
        fs::write(&settings, format!("http_addr = '{addr}'\nhttp_token_file = '{token_file}'")).unwrap();
        let mut command = aspen(dir);
        command.current_dir(dir).env("ASPEN_CONFIG", &settings).args(["ticket", "list"]).args(flags);
        command.output().unwrap().status.code()
    };
    let token = token.to_str().unwrap();
    assert_eq!(exit_code(token, &[]), Some(0));
    assert_eq!(exit_code(token, &["--addr", &addr]), Some(4));
    assert_eq!(exit_code(token, &["--token-file", other.to_str().unwrap()]), Some(4));
    for unusable in ["token", dir.to_str().unwrap(), dir.join("missing").to_str().unwrap()] {
        assert_eq!(exit_code(unusable, &[]), Some(4), "the node refuses the request for {unusable}");
    }
}
