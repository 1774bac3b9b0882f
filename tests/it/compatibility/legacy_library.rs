//! Programs written against release 0.1.0: its two examples, each method of its clients, and
//! `aspen bench --iroh`.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::path::PathBuf;
use std::time::Duration;

use aspen::config::secret_file;
use aspen::kv::client::{Address, BuildError, ClientError, Deleted, Effect, KvClient};
use aspen::kv::forward::ForwardError;
use aspen::kv::token::HttpToken;
use aspen::kv::types::{
    BackupTotals, ClusterId, Command, Compare, CompareOp, CompareTarget, Consistency, Key, KeyRange,
    KeyValue, KvError, MemberOp, MembershipChange, NodeId, OpResult, RangeReply, ReadRequest, RestoreId,
    RestoreStep, Revision, SessionId, SessionTag, TicketId, Txn, TxnOp, Value, WriteOp, WriteReply,
};
use aspen::limits;
use aspen::transport::client::{ClientEndpoint, ConnectError, RequestError};
use aspen::transport::ticket::NodeTicket;
use bytes::Bytes;
use iroh::SecretKey;

use crate::support::cluster::Cluster;
use crate::support::eventually;
use crate::support::node::{Node, free_tcp_port};
use crate::support::tunnel::{aspen, keygen};

#[allow(dead_code, reason = "its `main` is for `cargo run --example`")]
#[path = "../../fixtures/programs-9a7cb37/client.rs"]
mod client_example;

#[allow(dead_code, reason = "its `main` is for `cargo run --example`")]
#[path = "../../fixtures/programs-9a7cb37/iroh_client.rs"]
mod iroh_example;

fn key(text: &'static str) -> Key {
    Key::new(text).unwrap()
}

fn value(text: &'static str) -> Value {
    Value::new(text).unwrap()
}

fn put(name: &'static str, text: &'static str) -> TxnOp {
    TxnOp::Put { key: key(name), value: value(text), lease: 0 }
}

fn keys(range: &RangeReply) -> Vec<&str> {
    range.kvs.iter().map(|kv| str::from_utf8(kv.key.as_bytes()).unwrap()).collect()
}

fn ids<const N: usize>(ids: [u64; N]) -> BTreeSet<NodeId> {
    ids.map(NodeId).into()
}

fn client_of(node: &Node) -> KvClient {
    KvClient::builder().address(node.http().into()).build().unwrap()
}

/// A node that admits one key over iroh, and the file of that key.
async fn node_with_client_key() -> (Cluster, PathBuf, NodeTicket) {
    let dir = tempfile::tempdir().unwrap();
    let (key_file, public_key) = keygen(dir.path(), "client.key");
    let cluster = Cluster::start_in(dir, 1, &["--client-key", &public_key]).await;
    let ticket = cluster.nodes[cluster.leader().await].endpoint().parse().unwrap();
    (cluster, key_file.into(), ticket)
}

#[tokio::test(flavor = "multi_thread")]
async fn both_examples_of_0_1_0_run_unchanged() {
    let (cluster, key_file, ticket) = node_with_client_key().await;
    let said = Box::pin(iroh_example::run(&key_file, &ticket)).await.unwrap();
    assert_eq!(said, "node 1 has \"hello\" since revision 2");
    let said = Box::pin(client_example::run(&client_of(&cluster.nodes[0]))).await.unwrap();
    let expected = [
        "visitors/name is front door",
        "3 visitors, in 3 writes",
        "2500 keys begin with visitor/",
        "2502 keys are deleted",
    ];
    assert_eq!(said, expected);
}

#[test]
fn the_types_have_their_old_methods() {
    let too_long = vec![0; limits::KEY_MAX_BYTES + 1];
    assert!(matches!(Key::new(too_long.clone()), Err(KvError::KeyTooLarge { bytes: 4_097, .. })));
    assert!(matches!(Value::new(vec![0; limits::VALUE_MAX_BYTES + 1]), Err(KvError::ValueTooLarge { .. })));
    let empty = Key::new("").unwrap_err();
    assert_eq!((empty.code(), empty.is_transient()), ("empty_key", false));
    assert_eq!(
        (&*empty.to_string(), empty.action()),
        ("the key is empty", "send a key of at least one byte")
    );
    assert!(KvError::Recovering.is_transient());
    assert_eq!([key("k").into_bytes(), value("v").into_bytes()], ["k", "v"]);

    let bytes = |bytes: &'static [u8]| Bytes::from_static(bytes);
    let bounds = |prefix| KeyRange::Prefix(bytes(prefix)).bounds();
    assert_eq!(bounds(b"a\xff"), (Bound::Included(bytes(b"a\xff")), Bound::Excluded(bytes(b"b"))));
    assert_eq!(bounds(b""), (Bound::Included(Bytes::new()), Bound::Unbounded));
    let backwards = KeyRange::Span { start: "b".into(), end: Some("a".into()) };
    assert_eq!((backwards.is_empty(), backwards.payload_bytes()), (true, 2));
    let read = ReadRequest::range(KeyRange::Prefix(too_long.into()));
    assert_eq!((read.effective_limit(), read.validate().unwrap_err().code()), (10_000, "key_too_large"));

    let command = Command::put(key("key"), value("value"));
    assert_eq!((command.payload_bytes(), command.is_idempotent(), command.validate()), (8, false, Ok(())));
    let too_many = Command::ops(vec![put("a", ""); 129]);
    assert_eq!(too_many.validate(), Err(KvError::TooManyOps { ops: 129, max_ops: 128 }));
    let of_leader = Command::new(WriteOp::Member(MemberOp::RevokeTicket {
        id: "00".repeat(8).parse::<TicketId>().unwrap(),
    }));
    assert_eq!(of_leader.validate(), Err(KvError::NotForClients));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_http_client_reads_and_writes() {
    let cluster = Cluster::start(1, &[]).await;
    let client = client_of(&cluster.nodes[0]);
    let first = client.put(key("a"), value("1")).await.unwrap();
    let (revision, results) = (Revision(2), vec![OpResult::Put]);
    assert_eq!(first, WriteReply { revision, succeeded: true, results, replayed: false });
    let second = client.set_multi([(key("a"), value("2")), (key("b/1"), value("3"))]).await.unwrap().revision;
    let (create_revision, mod_revision) = (revision, revision.next());
    let a =
        KeyValue { key: key("a"), value: value("2"), create_revision, mod_revision, version: 2, lease: 0 };
    assert_eq!(client.get(key("a")).await.unwrap(), Some(a));

    let all = || ReadRequest::range(KeyRange::Prefix(Bytes::new()));
    assert_eq!(keys(&client.range(all().range).await.unwrap().range), ["a", "b/1"]);
    for (at, expected) in [(Revision(0), &[][..]), (revision, &["a"][..])] {
        assert_eq!(
            keys(&client.read(ReadRequest { revision: Some(at), ..all() }).await.unwrap().range),
            expected
        );
    }
    let page = ReadRequest { limit: Some(1), keys_only: true, consistency: Consistency::Stale, ..all() };
    let page = client.read(page).await.unwrap();
    assert_eq!((page.range.payload_bytes(), page.range.more, page.staleness.is_some()), (1, true, true));
    assert_eq!(client.read(ReadRequest { limit: Some(0), ..all() }).await.unwrap_err().code(), "bad_request");
    let far = ReadRequest { revision: Some(Revision(u64::MAX)), ..all() };
    assert_eq!(client.read(far).await.unwrap_err().code(), "future_revision");

    for (op, target, holds) in [
        (CompareOp::Equal, CompareTarget::Value(value("2")), true),
        (CompareOp::NotEqual, CompareTarget::Version(2), false),
        (CompareOp::Less, CompareTarget::CreateRevision(second), true),
        (CompareOp::Greater, CompareTarget::ModRevision(revision), true),
    ] {
        let success = vec![TxnOp::Range { range: key("a").into(), limit: None, keys_only: false }];
        let txn = Txn { compare: vec![Compare { key: key("a"), op, target }], success, failure: vec![] };
        let reply = client.txn(txn).await.unwrap();
        assert_eq!((reply.succeeded, reply.payload_bytes()), (holds, if holds { 2 } else { 0 }), "{op:?}");
    }

    let deleted = Deleted { revision: second.next(), deleted: 1, more: false };
    assert_eq!(client.delete(key("a")).await.unwrap(), deleted);
    assert_eq!(client.delete_prefix("b/").await.unwrap().deleted, 1);
    assert!(client.compact(second).await.unwrap().succeeded);
    let gone = client.read(ReadRequest { revision: Some(revision), ..all() }).await.unwrap_err();
    assert!(matches!(&gone, ClientError::Refused { error, .. } if error.action == gone.action()));
    assert_eq!((gone.code(), gone.is_unavailable(), gone.is_outcome_unknown()), ("compacted", false, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_http_client_takes_a_backup_and_runs_the_steps_of_a_restore() {
    let cluster = Cluster::start(1, &[]).await;
    let client = client_of(&cluster.nodes[0]);
    client.put(key("a"), value("in the backup")).await.unwrap();
    let (mut body, mut backup) = (client.backup().await.unwrap(), Vec::new());
    assert_eq!(*body.address(), Address::from(cluster.nodes[0].http()));
    while let Some(piece) = body.next_piece().await.unwrap() {
        backup.extend_from_slice(&piece);
    }
    assert!(backup.windows(13).any(|bytes| bytes == b"in the backup"));

    let run = async |step| client.restore_step(&step).await;
    let begin = |id| RestoreStep::Begin { id, revision: Revision(50), replace: true };
    let (aborted, id) = (RestoreId::random(), RestoreId::random());
    run(begin(aborted)).await.unwrap();
    let early = RestoreStep::Chunk { id: aborted, number: 7, checksum: 0, rows: Bytes::new() };
    assert_eq!(run(early).await.unwrap_err().code(), "restore_out_of_order");
    run(RestoreStep::Abort { id: Some(aborted) }).await.unwrap();
    run(begin(id)).await.unwrap();
    let totals = BackupTotals { keys: 0, chunks: 0, checksum: 0 };
    let restored = run(RestoreStep::Commit { id, totals }).await.unwrap().revision;
    assert!(restored > Revision(50));
    assert!(run(RestoreStep::MoveOn { id: RestoreId::random() }).await.unwrap().revision > restored);
    assert_eq!(client.get(key("a")).await.unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_http_client_administers_a_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let mut first = Node::new(1, dir.path(), &["--bootstrap", "manual"]);
    first.start();
    let [mut second, mut third] = [2, 3].map(|id| Node::new(id, dir.path(), &["--peer", &first.endpoint()]));
    second.start();
    third.start();
    let (client, [one, two]) = (client_of(&first), [1, 2].map(NodeId));
    assert!(!client.health().await.unwrap().healthy);
    let cluster_id = client.init().await.unwrap().cluster_id;
    eventually("node 1 serves", async || client.health().await.unwrap().healthy).await;
    assert_eq!(client.status().await.unwrap().cluster_id, cluster_id);

    let ticket = client.new_ticket(60, 2).await.unwrap();
    assert_eq!(client.tickets().await.unwrap()[0].uses_left, 2);
    client.revoke_ticket(ticket.id).await.unwrap();
    assert_eq!(client.tickets().await.unwrap(), []);

    assert_eq!(client.node_report(one).await.unwrap().version, env!("CARGO_PKG_VERSION"));
    assert!(client.snapshot_node(one).await.unwrap().snapshot_index.is_some());
    assert!(client.compact_files_of(one).await.unwrap().after_bytes > 0);
    assert_eq!(client.elect_node(one).await.unwrap().leader, Some(one));
    assert!(client.set_log_filter_of(one, Some("warn".to_owned())).await.unwrap().filter.contains("warn"));
    assert_eq!(client.support_bundle_of(one).await.unwrap()["version"], env!("CARGO_PKG_VERSION"));

    assert!(
        client.add_peers(vec![second.endpoint()]).await.unwrap().peers.iter().any(|it| it.node_id == two)
    );
    assert!(client.peers().await.unwrap().ticket.parse::<NodeTicket>().is_ok());
    assert_eq!(client.add_learner(second.endpoint()).await.unwrap().learners, ids([2]));
    assert_eq!(client.set_voters(ids([1, 2])).await.unwrap().voters, ids([1, 2]));
    assert_eq!(client.overview().await.unwrap().nodes.len(), 2);
    assert_eq!(client.transfer_leader(Some(two)).await.unwrap(), two);
    assert_eq!(client.transfer_leader_from(two, Some(one)).await.unwrap().leader, Some(one));
    assert_eq!(client.replace_member(two, third.endpoint()).await.unwrap().voters, ids([1, 3]));
    let change = MembershipChange { voters: None, remove: ids([3]), force: false };
    assert_eq!(client.change_membership(change).await.unwrap().voters, ids([1]));
}

/// Compiles only as long as the error has no further variant or field.
fn kind(error: &ClientError) -> (&'static str, Option<Effect>) {
    match error {
        ClientError::OtherCluster { address: _, asked: _, found: _, elsewhere: _, outcome_unknown } => {
            ("other cluster", *outcome_unknown)
        }
        ClientError::Unreachable { outcome_unknown, .. } => ("unreachable", *outcome_unknown),
        ClientError::Refused { .. } => ("refused", error.outcome_unknown()),
        ClientError::NotUnderstood { .. }
        | ClientError::Busy { .. }
        | ClientError::BrokenOff { .. }
        | ClientError::Form(_) => ("other", error.outcome_unknown()),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_builder_of_the_http_client_applies_each_setting() {
    assert_eq!(KvClient::builder().build().unwrap_err(), BuildError::NoAddress);
    let cluster = Cluster::start(1, &[]).await;
    let builder = KvClient::builder().addresses([cluster.nodes[0].http().into()]);
    let other = builder.clone().cluster_id(ClusterId(uuid::Uuid::new_v4())).build().unwrap();
    assert_eq!(kind(&other.get(key("a")).await.unwrap_err()), ("other cluster", None));

    let dir = tempfile::tempdir().unwrap();
    let (token_file, _) = keygen(dir.path(), "token");
    let mut guarded = Node::new(1, dir.path(), &["--http-token-file", &token_file]);
    guarded.start();
    assert_eq!(kind(&client_of(&guarded).status().await.unwrap_err()), ("refused", None));
    let token = HttpToken::read(token_file.as_ref()).unwrap();
    KvClient::builder().address(guarded.http().into()).token(token).build().unwrap().status().await.unwrap();

    let absent = KvClient::builder().address(free_tcp_port().into()).timeout(Duration::from_millis(50));
    let error = absent.build().unwrap().put(key("a"), value("1")).await.unwrap_err();
    assert_eq!((kind(&error), error.is_unavailable()), (("unreachable", None), true));
    assert!(error.to_string().starts_with("no answer within"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_iroh_client_reads_writes_and_reports_the_old_errors() {
    let (mut cluster, key_file, ticket) = node_with_client_key().await;
    let unadmitted = ClientEndpoint::open(SecretKey::generate(), [&ticket]).await.unwrap();
    assert!(matches!(unadmitted.connect(&ticket, None).await, Err(ConnectError::Refused { .. })));
    unadmitted.close().await;

    let secret_key = secret_file::read(&key_file, None).unwrap().to_key().unwrap();
    let endpoint = ClientEndpoint::open(secret_key, [&ticket]).await.unwrap();
    let cluster_id = cluster.nodes[0].status().await.cluster_id;
    let client = endpoint.connect(&ticket, cluster_id).await.unwrap();
    assert_eq!((client.node_id(), client.cluster_id(), client.is_open()), (NodeId(1), cluster_id, true));
    let elsewhere = endpoint.connect(&ticket, Some(ClusterId(uuid::Uuid::new_v4()))).await;
    assert!(matches!(elsewhere, Err(ConnectError::Refused { .. })));
    let second_client = endpoint.connect(&ticket, None).await.unwrap();

    let session =
        |sequence| Some(SessionTag { id: SessionId(uuid::Uuid::max()), sequence, since: Revision(1) });
    let binary = Value::new(vec![0xff; 500_000]).unwrap();
    let command = Command { session: session(2), ..Command::put(key("a"), binary.clone()) };
    let written = client.write(command.clone()).await.unwrap();
    let repeated = second_client.write(command.clone()).await.unwrap();
    assert_eq!(repeated, WriteReply { replayed: true, ..written });
    assert_eq!(client.read(ReadRequest::get(key("a"))).await.unwrap().range.kvs[0].value, binary);
    let deleted = client.write(Command::delete(key("a").into())).await.unwrap();
    assert_eq!(deleted.results, [OpResult::Delete { deleted: 1, more: false }]);
    client.write(Command::new(WriteOp::Compact { revision: deleted.revision })).await.unwrap();

    let refused = async |command| match client.write(command).await {
        Err(RequestError::Kv(error)) => error,
        other => panic!("{other:?}"),
    };
    let stale = Command { session: session(1), ..command };
    assert_eq!(refused(stale).await, KvError::SequenceTooOld { sequence: 1, last: 2 });
    assert_eq!(
        refused(Command::new(WriteOp::Restore(RestoreStep::Abort { id: None }))).await,
        KvError::NotOverIroh
    );
    let large = Command::ops(vec![TxnOp::Put { key: key("a"), value: binary, lease: 0 }; 4]);
    assert!(matches!(refused(large).await, KvError::CommandTooLarge { .. }));
    let leased = Command::ops(vec![TxnOp::Put { key: key("a"), value: Value::default(), lease: 7 }]);
    assert_eq!(client.write(leased).await.unwrap().results, [OpResult::Put], "its number names no lease");
    let (requested, compacted) = (Revision(2), deleted.revision);
    let error = client.read(ReadRequest { revision: Some(requested), ..ReadRequest::get(key("a")) }).await;
    assert_eq!(error, Err(RequestError::Kv(KvError::Compacted { requested, compacted })));

    // More requests than a connection has streams, each of which must be released.
    let stale = ReadRequest { consistency: Consistency::Stale, ..ReadRequest::get(key("a")) };
    for _ in 0..11 {
        futures::future::try_join_all((0..100).map(|_| client.read(stale.clone()))).await.unwrap();
    }

    cluster.nodes[0].terminate();
    eventually("the connection is closed", async || !client.is_open()).await;
    let error = client.write(Command::put(key("a"), value("1"))).await.unwrap_err();
    assert!(matches!(error, RequestError::NotAnswered(ForwardError::Unreachable { .. })), "{error}");
    assert!(!error.is_outcome_unknown());
    assert!(RequestError::Kv(KvError::OutcomeUnknown { waited_ms: 1 }).is_outcome_unknown());
    endpoint.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn bench_puts_a_node_under_load_over_iroh_with_an_admitted_key_only() {
    let (cluster, key_file, ticket) = node_with_client_key().await;
    let bench = |key_file: &str| {
        let load =
            "--json bench --clients 4 --keys 20 --warmup 0 --duration 0.5 --mix put=1,get=1,range=1,txn=1";
        let mut command = aspen(cluster.dir());
        command.args(load.split(' ')).args(["--iroh", &ticket.to_string(), "--key-file", key_file]);
        command.output().unwrap()
    };
    let output = bench(key_file.to_str().unwrap());
    assert!(output.status.success(), "{output:?}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((report["errors"].as_u64(), report["connections"].as_u64()), (Some(0), Some(1)));
    let written = client_of(&cluster.nodes[0]).range(KeyRange::Prefix("bench/".into())).await.unwrap();
    assert_eq!(written.range.kvs.len(), 20);

    let output = bench(&keygen(cluster.dir(), "other.key").0);
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(3) && said.contains("refuses this client"), "{output:?}");
}
