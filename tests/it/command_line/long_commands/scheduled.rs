//! Jobs from cron: `aspen lock --skip-within`, and the lists of locks and leases.

use super::super::etcd_habits::User;
use super::super::{USAGE, assert_parts};
use crate::support::cluster::Cluster;
use crate::support::programs;

const JOB: &str = "aspen lock job --skip-within 1h";

#[test]
fn of_several_starts_one_runs_and_the_others_exit_with_the_chosen_code() {
    let user = User::of_serving_node();
    let start = format!("{JOB} --conflict-exit-code 0 -- sh -c 'echo ran >>runs'");
    assert_eq!(
        user.runs(&format!("for _ in 1 2 3 4; do {start} & done; wait; {start}; cat runs"), 0, ""),
        "ran\n"
    );
    user.runs(&format!("{JOB} -- true"), 1, "so it was skipped");
    user.runs(&format!("{JOB} --conflict-exit-code 75 -- true"), 75, "so it was skipped");
    user.runs("aspen lock job -- aspen lock job --wait 0 --conflict-exit-code 75 -- true", 75, "is held");
    user.runs("aspen get job.last-start --json", 0, r#""version":1,"#);
}

#[test]
fn the_recorded_start_decides_and_a_command_that_cannot_start_records_none() {
    let user = User::of_serving_node();
    let started = |ago: &str| format!("aspen put job.last-start $(date -u -d '{ago}' +%FT%TZ)");
    user.runs(&format!("{}; {JOB} -- true", started("50 minutes ago")), 1, "skipped");
    user.runs(&format!("{}; {JOB} -- sh -c 'exit 7'", started("70 minutes ago")), 7, "");
    user.runs(&format!("{JOB} -- true"), 1, "skipped");
    user.runs(
        &format!("{}; {JOB} --conflict-exit-code 0 -- true", started("1 year")),
        USAGE,
        "in the future",
    );
    let missing = format!("aspen lease list >before; ! {JOB} -- ./missing; aspen lease list | cmp - before");
    user.runs(&format!("aspen del job.last-start; {missing}; {JOB} -- echo it ran"), 0, "it ran");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_neither_forgets_nor_moves_the_last_start() {
    let mut cluster = Cluster::start(3, &[]).await;
    let addresses = Vec::from_iter(cluster.nodes.iter().map(|node| node.http().to_string())).join(",");
    let start = || {
        let words = "--timeout 60 lock job --skip-within 1h --conflict-exit-code 75 -- true";
        programs::aspen_at(&addresses).args(words.split(' ')).output().unwrap().status.code()
    };
    assert_eq!(start(), Some(0));
    let recorded = cluster.client().get("job.last-start").await.unwrap();
    let leader = cluster.leader().await;
    cluster.nodes[leader].kill();
    assert_eq!(start(), Some(75));
    assert_eq!(cluster.client().get("job.last-start").await.unwrap(), recorded);
}

#[test]
fn locks_are_listed_with_their_holders_and_leases_with_their_keys() {
    let user = User::of_serving_node();
    user.runs("aspen put data/1 secret --ttl 1h; aspen locks", 0, "no lock is held");
    let listed = user.runs("aspen lock a/b --holder berlin -- aspen lock c -- aspen locks --json", 0, "");
    let listed: serde_json::Value = serde_json::from_str(&listed).unwrap();
    assert_eq!([&listed[0]["name"], &listed[0]["holder"], &listed[1]["name"]], ["a/b", "berlin", "c"]);
    assert_eq!(user.runs("aspen lease list | wc -w", 0, ""), "1\n", "a pipe gets bare IDs");

    let (_dir, node) = super::serving_node();
    node.aspen("put owner ann --ttl 1h");
    let list = super::aspen_at(&node, &[node.http()], &["lease", "list"]);
    let shown = rexpect::session::spawn_command(list, Some(30_000)).unwrap().exp_eof().unwrap();
    assert_parts(&shown, &["LEFT", "TTL", "owner"]);
}
