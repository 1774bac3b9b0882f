//! A member never calls a password or a token wrong only because it has missed a change.

use serde_json::json;

use super::Guarded;
use crate::availability::lagging_member::{stop_entries, three};
use crate::support::bearer::{headers, post};
use crate::support::http::{Answer, request};
use crate::support::node::Node;
use crate::support::wait_until;

fn log_in(node: &Node, name: &str, password: &str) -> Answer {
    node.post("/v3/auth/authenticate", &json!({"name": name, "password": password}))
}

fn add_client(guarded: &Guarded, name: &str) -> String {
    let leader = guarded.cluster.nodes[0].http();
    let added = post(leader, &guarded.root, "/clients", &json!({"name": name, "token": true})).ok();
    added["token"].as_str().unwrap().to_owned()
}

/// This route does not ask the leader for the permissions of a sender whom the member knows.
fn activity(node: &Node, token: &str) -> Answer {
    request(node.http(), "GET", "/activity", &headers(token), b"")
}

#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_accepts_credentials_right_after_their_change() {
    let Some((disk, cluster)) = three("lagging_member_accepts_credentials").await else { return };
    stop_entries(&disk, &cluster.nodes[2]);
    let guarded = Guarded::on(cluster);
    let (leader, member) = (&guarded.cluster.nodes[0], &guarded.cluster.nodes[2]);
    let read = |token: &str| post(member.http(), token, "/read", &json!({"get": {"key": "a"}}));
    // The member also fetches the users periodically, which could save a single round.
    for password in ["first", "second", "third"] {
        guarded.administer("auth/user/changepw", &json!({"name": "ann", "password": password}));
        read(log_in(leader, "ann", password).ok()["token"].as_str().unwrap()).ok();
        activity(member, &add_client(&guarded, password)).ok();
    }
    guarded.administer("auth/user/changepw", &json!({"name": "ann", "password": "last"}));
    log_in(member, "ann", "last").ok();
    assert!(log_in(member, "ann", "third").body.contains("authentication failed"));
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_a_leader_does_not_reject_credentials_that_it_has_missed() {
    let mut guarded = Guarded::start(3).await;
    log_in(&guarded.cluster.nodes[2], "ann", "a").ok();
    assert!(guarded.cluster.nodes[2].terminate().success());
    guarded.administer("auth/user/changepw", &json!({"name": "ann", "password": "new"}));
    guarded.administer("auth/user/add", &json!({"name": "bob", "password": "b"}));
    let token = add_client(&guarded, "app");
    let logins = [("ann", "new"), ("bob", "b"), ("app", &*token)];

    println!("phase: the member returns alone");
    guarded.cluster.nodes[0].kill();
    guarded.cluster.nodes[1].kill();
    guarded.cluster.nodes[2].start();
    let member = &guarded.cluster.nodes[2];
    for (name, password) in logins {
        let answer = log_in(member, name, password);
        assert_eq!(answer.status, 503, "{name}: {answer:?}");
    }
    let answer = activity(member, &token);
    assert_eq!(answer.status, 503, "{answer:?}");

    println!("phase: the majority returns");
    guarded.cluster.nodes[0].start();
    guarded.cluster.nodes[1].start();
    for (name, password) in logins {
        wait_until(name, || {
            let answer = log_in(&guarded.cluster.nodes[2], name, password);
            assert!([200, 503].contains(&answer.status), "{name}: {answer:?}");
            answer.status == 200
        });
    }
    let member = &guarded.cluster.nodes[2];
    assert!(log_in(member, "ann", "a").body.contains("authentication failed"));
    assert_eq!(activity(member, &token[..token.len() - 1]).status, 401);
}
