//! The roles and states that the commands show for members.

use serde_json::{Value as Json, json};

use super::{cluster, run_on};

async fn printed(reply: &Json, args: &[&str]) -> String {
    let reply = reply.clone();
    let answer = move |_: &str, _: &Json| (200, reply.clone());
    let run = run_on(answer, args, b"").await;
    run.stdout.split_whitespace().collect::<Vec<_>>().join(" ") + &run.stderr
}

#[tokio::test]
async fn an_unreachable_member_is_shown_as_the_leader_only_while_there_is_one() {
    for (state, row) in [("no_leader", " 2 follower "), ("serving", " 2 leader ")] {
        let mut reply = cluster(&["follower", "leader"], state);
        reply["leader"] = json!(2);
        reply["nodes"] = json!([{"node_id": 2, "reachable": false, "unreachable_since_ms": 1_000}]);
        let diagnosis = json!({
            "node_id": 1, "is_available": state == "serving", "is_fault_tolerant": false, "summary": "",
            "losses": [], "findings": [],
            "members": [{"node_id": 2, "role": "leader", "is_healthy": false, "paths": []}]
        });
        for (reply, args) in
            [(&reply, &["status"][..]), (&reply, &["member", "list"]), (&diagnosis, &["doctor"])]
        {
            let text = printed(reply, args).await;
            assert!(text.contains(row), "{args:?}: {text}");
        }
    }
}

#[tokio::test]
async fn a_wildcard_is_not_shown_as_the_client_address_of_a_member() {
    let mut reply = cluster(&["leader"], "serving");
    reply["members"][0]["http_addr"] = json!("0.0.0.0:4600");
    reply["members"][0]["addresses"] = json!(["127.0.0.1:4601", "[fd00::1]:4601", "10.0.0.1:4601"]);
    let text = printed(&reply, &["member", "list"]).await;
    assert!(text.contains(" 10.0.0.1:4600 "), "{text}");
}

/// The status of node 1 of three, which Raft calls the leader. Node 3 is down.
fn with_a_member_down(state: &str) -> Json {
    let mut reply = cluster(&["leader", "follower", "follower"], state);
    reply["detail"] = json!("a cause; a remark");
    reply["explanation"] = json!({"summary": "a cause", "remarks": ["a remark"]});
    let report = json!({
        "version": "1.2.3", "uptime_s": 5, "state": state, "detail": "", "role": "leader", "term": 1, "revision": 7,
        "lag_entries": 0, "log_filter": "info", "peers": [], "disk": {"state": "well", "sync_ms": 0},
        "vitals": {"leader_priority": 1, "is_stopping": false, "clock_ms": 0, "lag_ms": 0, "findings": [
            {"severity": "critical", "code": "any", "message": "a finding", "action": "a remedy"}
        ]}
    });
    reply["nodes"] = json!([
        {"node_id": 1, "reachable": true, "report": report},
        {"node_id": 2, "reachable": state == "serving"},
        {"node_id": 3, "reachable": false},
    ]);
    reply
}

#[tokio::test]
async fn status_begins_with_the_lost_members_and_what_to_do() {
    let text = printed(&with_a_member_down("serving"), &["status"]).await;
    let warning = "remark) warning: node 3 is unreachable, so one more failure can stop the cluster start it";
    for part in [warning, " 0 healthy 1.2.3 ", "warning: a finding; a remedy"] {
        assert!(text.contains(part), "{text}");
    }
    let text = printed(&with_a_member_down("no_leader"), &["status"]).await;
    let warning = "(a cause) warning: nodes 2, 3 are unreachable, so this node has no quorum start them";
    for part in [warning, " 1 follower no_leader ", "node 1: a remark"] {
        assert!(text.contains(part), "{text}");
    }
}

#[tokio::test]
async fn a_node_that_is_kept_out_of_its_cluster_does_not_blame_the_others() {
    let mut reply = with_a_member_down("no_leader");
    reply["detail"] = json!("a finding; a remedy");
    reply["explanation"] = json!({"summary": "a finding", "action": "a remedy"});
    reply["nodes"][0]["report"]["vitals"]["findings"][0]["code"] = json!("node_diverged");
    let text = printed(&reply, &["status"]).await;
    assert!(text.contains("(a finding; a remedy)") && !text.contains("warning"), "{text}");
}
