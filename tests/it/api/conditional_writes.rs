//! The Rust client's conditional writes, and its values in JSON.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;

use aspen_client::token::HttpToken;
use aspen_client::{Address, ClientError, JsonError, KvClient};
use aspen_model::{ClusterVersion, PutRequest, TxnRequest, limits};
use futures::future::join_all;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::support::bearer::{post, text};
use crate::support::cluster::{Cluster, client_of};
use crate::support::eventually;

/// Returns the expected and the found revision of a conflict on the key `k`.
#[track_caller]
fn conflict(result: Result<impl Debug, ClientError>) -> (i64, i64) {
    let error = result.unwrap_err();
    assert!(error.is_conflict() && !error.is_outcome_unknown() && !error.is_outage(), "{error}");
    let ClientError::Conflict { key, expected, found, .. } = error else { panic!("{error}") };
    assert_eq!(key, "k");
    (expected, found)
}

/// Takes the key `k` through its life, with a refused write in each state.
async fn check_each_condition(client: &KvClient) {
    let key = &String::from("k");
    assert_eq!(conflict(client.put_if_unchanged(key, "early", 1).await), (1, 0));
    assert_eq!(client.delete_if_unchanged(key, 0).await.unwrap().deleted, 0);

    let first = client.create(key, "1").await.unwrap().revision;
    assert_eq!(conflict(client.create(key, "again").await), (0, first));
    assert_eq!(conflict(client.delete_if_unchanged(key, 0).await), (0, first));
    assert_eq!(client.put_if_unchanged(key, "", -1).await.unwrap_err().code(), "bad_request");

    let second = client.put_if_unchanged(key, "2", first).await.unwrap().revision;
    assert_eq!(conflict(client.put_if_unchanged(key, "late", first).await), (first, second));
    assert_eq!(conflict(client.delete_if_unchanged(key, first).await), (first, second));
    let stored = client.get(key).await.unwrap().unwrap();
    assert_eq!((&*stored.value, stored.mod_revision, stored.version), (&b"2"[..], second, 2));

    assert_eq!(client.delete_if_unchanged(key, second).await.unwrap().deleted, 1);
    assert_eq!(conflict(client.delete_if_unchanged(key, second).await), (second, 0));
    assert_eq!(conflict(client.put_if_unchanged(key, "late", second).await), (second, 0));
    assert_eq!(client.get(key).await.unwrap(), None);
}

/// Starts a proxy that passes each write to `node`, but hangs up in place of its reply.
async fn losing_replies(node: SocketAddr) -> SocketAddr {
    async fn relay(mut near: TcpStream, node: SocketAddr) -> std::io::Result<()> {
        let mut far = TcpStream::connect(node).await?;
        let (mut request, mut reply, mut is_write) = (vec![0; 4096], vec![0; 4096], false);
        loop {
            tokio::select! {
                read = near.read(&mut request) => {
                    let read @ 1.. = read? else { return Ok(()) };
                    is_write |= request.starts_with(b"POST /write");
                    far.write_all(&request[..read]).await?;
                }
                read = far.read(&mut reply) => {
                    let (read @ 1.., false) = (read?, is_write) else { return Ok(()) };
                    near.write_all(&reply[..read]).await?;
                }
            }
        }
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(relay(near, node));
        }
    });
    address
}

/// Has each kind of write applied at `first`, loses its reply, and lets the client retry at `second`.
async fn check_lost_replies(first: SocketAddr, second: SocketAddr) {
    let proxy = losing_replies(first).await;
    let client = || client_of([proxy, second]);
    let created = client().create("k", "1").await.unwrap();
    let changed = client().put_if_unchanged("k", "2", created.revision).await.unwrap();
    assert!(created.replayed && changed.replayed);
    assert_eq!(client().get("k").await.unwrap().unwrap().version, 2);
    assert_eq!(conflict(client().create("k", "again").await), (0, changed.revision));
    assert_eq!(client().delete_if_unchanged("k", changed.revision).await.unwrap().deleted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn write_whose_reply_is_lost_does_not_conflict_with_itself() {
    let cluster = Cluster::start(2, &[]).await;
    check_lost_replies(cluster.nodes[0].http(), cluster.nodes[1].http()).await;
}

#[cfg(feature = "hiqlite")]
#[tokio::test(flavor = "multi_thread")]
async fn hiqlite_serves_conditional_writes() {
    let dir = tempfile::tempdir().unwrap();
    let node = crate::support::hiqlite::Embedded::founded(dir.path()).node;
    Box::pin(check_each_condition(&node.client())).await;
    check_lost_replies(node.http(), node.http()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn permission_on_the_one_key_suffices_for_each_condition() {
    let cluster = Cluster::start(1, &[]).await;
    let (node, operator) = (&cluster.nodes[0], cluster.client());
    node.post("/v3/auth/role/add", &json!({ "name": "one" })).ok();
    let perm = json!({ "permType": "READWRITE", "key": text("k") });
    node.post("/v3/auth/role/grant", &json!({ "name": "one", "perm": perm })).ok();
    let added = json!({ "name": "one", "token": true, "rights": { "roles": ["one"] } });
    let added = post(node.http(), "", "/clients", &added).ok();
    let token = HttpToken::new(added["token"].as_str().unwrap()).unwrap();
    let client = KvClient::builder().address(Address::from(node.http())).token(token).build().unwrap();
    assert_eq!(client.create("other", "").await.unwrap_err().code(), "permission_denied");
    Box::pin(check_each_condition(&client)).await;

    println!("phase: the key has a lease of its own, and then shares it with a forbidden key");
    let (put, granted) = operator.put_with_ttl("k", "1", 600).await.unwrap();
    let changed = client.put_if_unchanged("k", "2", put.revision).await.unwrap().revision;
    let other = PutRequest { lease: granted.lease.cast_signed(), ..PutRequest::new("other", "") };
    operator.txn(TxnRequest { success: vec![other.into()], ..TxnRequest::default() }).await.unwrap();
    assert_eq!(client.put_if_unchanged("k", "3", changed).await.unwrap_err().code(), "permission_denied");
    assert_eq!(client.delete_if_unchanged("k", changed).await.unwrap().deleted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn conditional_put_keeps_the_lease_and_never_revives_its_key() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    let (put, granted) = client.put_with_ttl("k", "1", 600).await.unwrap();
    assert_eq!(conflict(client.create("k", "again").await), (0, put.revision));
    let changed = client.put_json_if_unchanged("k", &2, put.revision).await.unwrap().revision;
    let entry = client.get_json::<u32>("k").await.unwrap().unwrap();
    assert_eq!((entry.value, entry.lease_id, entry.version), (2, Some(granted.lease), 2));
    assert_eq!((entry.create_revision, entry.mod_revision), (put.revision, changed));

    client.revoke_lease(granted.lease).await.unwrap();
    assert_eq!(conflict(client.put_if_unchanged("k", "3", changed).await), (changed, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn conflict_is_reported_for_a_value_that_no_transaction_could_return() {
    let cluster = Cluster::start(1, &["--max-request-bytes", "4194304"]).await;
    super::authors::await_version(&cluster.nodes[0], ClusterVersion::NEWEST);
    let client = cluster.client();
    let large = client.put("k", vec![7; limits::TXN_READ_MAX_BYTES + 1]).await.unwrap().revision;
    assert_eq!(conflict(client.create("k", "").await), (0, large));
}

#[tokio::test(flavor = "multi_thread")]
async fn each_race_has_one_winner_while_the_leader_is_killed() {
    let mut cluster = Cluster::start(3, &[]).await;
    let (client, leader) = (cluster.client(), cluster.leader().await);
    let writers = (0..8_u32).map(|writer| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut wins = 0;
            while wins < 5 {
                let written = match client.get_json::<Vec<u32>>("k").await.unwrap() {
                    None => client.create_json("k", &[writer]).await,
                    Some(mut entry) => {
                        entry.value.push(writer);
                        client.put_json_if_unchanged("k", &entry.value, entry.mod_revision).await
                    }
                };
                match written {
                    Ok(_) => wins += 1,
                    Err(error) => assert!(error.is_conflict(), "{error}"),
                }
            }
        })
    });
    let writers: Vec<_> = writers.collect();
    eventually("the race begins", async || client.get("k").await.unwrap().is_some()).await;
    cluster.nodes[leader].kill();
    join_all(writers).await.into_iter().for_each(Result::unwrap);
    let mut winners = client.get_json::<Vec<u32>>("k").await.unwrap().unwrap().value;
    winners.sort_unstable();
    assert_eq!(winners, Vec::from_iter((0..8).flat_map(|writer| [writer; 5])));
}

#[tokio::test(flavor = "multi_thread")]
async fn json_error_names_the_key_and_never_the_value() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client();
    assert_eq!(client.get_json::<u32>("app/none").await.unwrap(), None);
    client.put("app/plain", "hunter2").await.unwrap();
    client.put_json("app/text", "hunter2").await.unwrap();
    assert_eq!(client.get("app/text").await.unwrap().unwrap().value, "\"hunter2\"");

    let view = client.mirror_json::<u32>("app/").await.unwrap().view();
    let invalid: Vec<_> = view.invalid().map(|(_, error)| error.clone()).collect();
    assert!(matches!(
        invalid[..],
        [JsonError::Syntax { line: 1, column: 1, .. }, JsonError::Mismatch { .. }]
    ));
    for (key, of_mirror) in ["app/plain", "app/text"].into_iter().zip(invalid) {
        let error = client.get_json::<u32>(key).await.unwrap_err();
        assert!(matches!(&error, ClientError::Json(error) if *error == of_mirror), "{error}");
        assert!(
            error.to_string().contains(key) && !format!("{error} {error:?}").contains("hunter2"),
            "{error}"
        );
    }

    let error = client.put_json("app/map", &BTreeMap::from([([1, 2], 3)])).await.unwrap_err();
    assert!(error.to_string().contains("app/map") && !error.is_outcome_unknown(), "{error}");
    assert_eq!((error.code(), client.get("app/map").await.unwrap()), ("bad_json_value", None));
}

/// Each future crosses threads, although it borrows its key.
#[tokio::test(flavor = "multi_thread")]
async fn every_call_takes_a_borrowed_key_in_a_spawned_task() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, key) = (cluster.client(), String::from("k"));
    let calls = tokio::spawn(async move {
        client.put(&key, "1").await?;
        client.set_multi([(key.as_str(), "2")]).await?;
        client.put_json(key.as_bytes(), &3).await?;
        assert_eq!(client.get(&key).await?.unwrap().version, 3);
        assert_eq!(client.delete(&key).await?.deleted, 1);
        let lock = client.lock(&key, 600).await?;
        assert!(client.try_lock(&key, 600).await?.is_none());
        assert_eq!(client.holder(&key).await?.unwrap().key, lock.key());
        client.delete_prefix(&key).await
    });
    assert_eq!(calls.await.unwrap().unwrap().deleted, 1);
}
