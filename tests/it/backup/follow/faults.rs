//! Files that are lost or corrupted under the command, and what it could not see.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::{RECIPIENT, Site, keys, put};
use crate::support::cluster::Cluster;
use crate::support::http::request;

/// The last file of a chain whose name has this ending.
fn file(site: &Site, chain: &str, ending: &str) -> PathBuf {
    let is_meant =
        |path: &PathBuf| path.to_str().is_some_and(|path| path.contains(chain) && path.ends_with(ending));
    site.files().into_iter().filter(is_meant).max().unwrap()
}

fn edit(path: PathBuf, change: fn(&mut Vec<u8>)) {
    let mut bytes = fs::read(&path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

/// Returns both outputs of a command that must fail.
fn refusal(site: &Site, cluster: &Cluster, words: &str) -> String {
    let output = site.command(cluster, words).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{words}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_to_an_encrypted_chain_starts_a_new_one_without_the_key() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    let flags = format!("--recipient {RECIPIENT}");
    let mut follower = site.follow(&cluster, &flags);
    let chain = follower.await_line("started");
    follower.stop();
    edit(file(&site, &chain, ".changes.age"), |bytes| bytes.truncate(bytes.len() - 1));
    assert_eq!(site.chains(&cluster)[0]["chain"]["is_complete"], false);
    let mut follower = site.follow(&cluster, &flags);
    assert_eq!(follower.await_line("truncated"), chain);

    let chain = follower.await_line("started");
    site.await_revision(&cluster, put(&cluster, "a").await);
    fs::remove_file(file(&site, &chain, ".changes.age")).unwrap();
    assert_eq!(follower.await_line("is missing"), chain);
    for ending in [".backup.age", ".changes.age"] {
        let chain = follower.await_line("started");
        edit(file(&site, &chain, ending), |bytes| *bytes.last_mut().unwrap() ^= 1);
        assert_eq!(follower.await_line("is corrupt"), chain);
    }
    follower.await_line("started");
    put(&cluster, "b").await;
    follower.stop();
    assert_eq!(keys(&site.restore("chains --identity key").await).await, ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn corrupt_chain_displaces_no_intact_one() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    let [old, new] = ["", "--new-chain"].map(|flags| {
        let mut follower = site.follow(&cluster, flags);
        let chain = follower.await_line("started");
        follower.stop();
        chain
    });
    edit(file(&site, &new, ".backup"), |bytes| bytes[20] ^= 1);
    let since_ms = aspen_model::clock::now_ms();
    crate::support::wait_until("the first chain is old", || aspen_model::clock::now_ms() > since_ms + 1_000);
    let mut follower = site.follow(&cluster, "--keep 1 --full-every 1s");
    follower.await_line("started");
    assert_eq!(follower.await_line("deleted"), old, "it stays until a third chain has started");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_chain_starts_on_demand_and_leaves_no_hole() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    let mut follower = site.follow(&cluster, "");
    let first = follower.await_line("started");
    put(&cluster, "first").await;
    follower.signal("USR1");
    assert_eq!(follower.await_line("closed"), first);
    follower.stop();
    put(&cluster, "a").await;
    let mut follower = site.follow(&cluster, "--new-chain");
    follower.await_line("closed");
    follower.stop();
    assert_eq!(site.chains(&cluster).len(), 3);
    assert_eq!(site.run(&cluster, "backup --check chains")["holes"], json!([]));
    fs::remove_file(file(&site, &first, ".backup")).unwrap();
    assert!(refusal(&site, &cluster, "backup --check chains").contains("full backup"));
}

#[tokio::test(flavor = "multi_thread")]
async fn users_that_changed_unseen_leave_a_hole_even_if_the_change_was_undone() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    let mut follower = site.follow(&cluster, "");
    follower.await_line("started");
    follower.stop();
    cluster.nodes[0].post("/v3/auth/role/add", &json!({ "name": "brief" })).ok();
    let (secret, second) = (put(&cluster, "secret").await, aspen_model::clock::now_ms() / 1_000);
    cluster.nodes[0].post("/v3/auth/role/delete", &json!({ "role": "brief" })).ok();
    put(&cluster, "then").await;
    crate::support::wait_until("the next second begins", || aspen_model::clock::now_ms() / 1_000 > second);
    let mut follower = site.follow(&cluster, "");
    follower.await_line("resumed");
    follower.stop();

    assert_eq!(site.chains(&cluster)[0]["chain"]["holes"][0]["reason"], "no_users");
    assert!(
        refusal(&site, &cluster, &format!("restore chains --replace --rev {secret}"))
            .contains("--users skip")
    );
    assert_eq!(keys(&site.restore(&format!("chains --rev {secret} --users skip")).await).await, ["secret"]);
    assert_eq!(keys(&site.restore("chains").await).await, ["secret", "then"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_includes_its_single_backups_and_chains_of_all_recipients() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    for flags in [&format!("--recipient {RECIPIENT}"), ""] {
        let mut follower = site.follow(&cluster, flags);
        follower.await_line("started");
        follower.stop();
    }
    put(&cluster, "newer").await;
    let single = site.run(&cluster, "backup chains/")["file"].as_str().unwrap().to_owned();
    assert_eq!(keys(&site.restore("chains").await).await, ["newer"]);
    let said = refusal(&site, &cluster, "backup --check chains");
    assert!(
        ["no key was given", r#""fault":null"#, &single].iter().all(|part| said.contains(part)),
        "{said}"
    );
    edit(site.0.path().join(&single), |bytes| bytes.truncate(bytes.len() - 1));
    for words in ["backup --check chains --identity key", "restore chains --replace"] {
        assert!(refusal(&site, &cluster, words).contains("bad_backup"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn protected_keys_come_back_open_only_on_request() {
    let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
    let auth = |path: &str, body| cluster.nodes[0].post(&format!("/v3/auth/{path}"), &body).ok();
    put(&cluster, "secret").await;
    auth("user/add", json!({ "name": "root", "password": "pw" }));
    auth("user/grant", json!({ "user": "root", "role": "root" }));
    auth("enable", json!({}));
    site.run(&cluster, "backup protected");
    let login = auth("authenticate", json!({ "name": "root", "password": "pw" }));
    let headers = crate::support::bearer::headers(login["token"].as_str().unwrap());
    request(cluster.nodes[0].http(), "POST", "/v3/auth/disable", &headers, b"{}").ok();
    let refused = site.command(&cluster, "restore protected --replace").output().unwrap();
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert!(String::from_utf8(refused.stderr).unwrap().contains("--users add"));
    site.run(&cluster, "restore protected --replace --users skip");
}
