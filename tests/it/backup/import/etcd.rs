//! Imports from a real etcd.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use aspen_model::messages::etcdserverpb::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
};
use aspen_model::{
    DeleteRangeRequest, KeyRange, LeaseGrantRequest, LeaseGrantResponse, PutRequest, RangeRequest,
    RangeResponse, Revision, TxnRequest, TxnResponse, limits,
};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustix::process::Signal;
use serde_json::json;

use super::Import;
use crate::support::bearer::{post, text};
use crate::support::cluster::Cluster;
use crate::support::etcd::Etcd;
use crate::support::grpc::Grpc;
use crate::support::node::Node;
use crate::support::{eventually, preload};

const PLAIN_FLAGS: &str = "--enable-grpc-gateway=false";
const TLS_FLAGS: &str =
    "--cert-file server --key-file server.key --trusted-ca-file ca --client-cert-auth --bcrypt-cost 4";

impl Etcd {
    /// Writes a CA, and a certificate and a key for each name.
    fn issue(&self, ca: &str, names: &[&str]) {
        let named = |name: &str| {
            let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, name);
            params
        };
        let mut params = named(ca);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        self.write(ca, &issuer.pem());
        for name in names {
            let key = KeyPair::generate().unwrap();
            self.write(name, &named(name).signed_by(&key, &issuer).unwrap().pem());
            self.write(&format!("{name}.key"), &key.serialize_pem());
        }
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.path(name), content).unwrap();
        fs::set_permissions(self.path(name), Permissions::from_mode(0o600)).unwrap();
    }

    /// `@` in the flags stands for its directory.
    fn import(&self, into: &Cluster, flags: &str) -> Import {
        let flags: Vec<_> = flags.split(' ').map(|flag| flag.replace('@', &self.path(""))).collect();
        Import::with_flags(&self.url, &into.nodes[0], &flags.iter().map(String::as_str).collect::<Vec<_>>())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_with_certificates_and_users_outlives_a_restart_of_etcd() {
    let Some(mut etcd) = Etcd::find("https", "import_with_certificates_and_users") else { return };
    let (new, other) = tokio::join!(Cluster::start(1, &[]), Cluster::start(1, &[]));
    etcd.issue("ca", &["server", "root", "reader"]);
    etcd.issue("other-ca", &["foreign"]);
    etcd.write("password", "pw");
    etcd.start(TLS_FLAGS);
    etcd.run(&[
        "put before 1",
        "user add root:pw",
        "user grant-role root root",
        "user add reader:pw",
        "role add all",
    ]);
    // The two spaces enclose the empty prefix.
    etcd.run(&["role grant-permission all read  --prefix", "user grant-role reader all", "auth enable"]);

    println!("failures of TLS are named");
    for (flags, cause) in [
        ("--source-ca-cert @other-ca", "not signed by a trusted CA"),
        ("--source-ca-cert @ca", "client certificate"),
        ("--source-ca-cert @absent", "cannot be used for TLS"),
    ] {
        let (status, said) = etcd.import(&new, flags).ended();
        assert!(!status.success() && said.lines().next().unwrap().contains(cause), "{said}");
        assert!(said.contains("--source-cert"), "{said}");
    }

    println!("the global flags are the default, and the certificate names a user who is not root");
    let as_reader = "--once --ca-cert @ca --cert @reader --cert-key @reader.key --users";
    let (status, said) = etcd.import(&other, &format!("{as_reader} add")).ended();
    assert!(status.code() == Some(4) && said.contains("users and roles cannot be read"), "{said}");
    let (status, said) = etcd.import(&other, &format!("{as_reader} skip")).ended();
    assert!(status.success(), "{said}");

    println!("the source's flags come first, and the login is repeated after a restart");
    let import = etcd.import(
        &new,
        "--ca-cert @other-ca --cert @foreign --cert-key @foreign.key --source-ca-cert @ca --source-cert @reader \
         --source-cert-key @reader.key --source-user root --source-password-file @password --users add",
    );
    import.follows().await;
    etcd.kill();
    import.says("still trying").await;
    import.signal(Signal::STOP);
    etcd.start(TLS_FLAGS);
    etcd.run(&["del before", "put after 2"]);
    import.signal(Signal::CONT);
    eventually("the changes arrive", async || new.nodes[0].value("after").is_some()).await;
    import.interrupt();
    let (status, said) = import.ended();
    assert!(status.success() && said.contains("added 2 users") && said.contains("answers again"), "{said}");
    let read = new.client().range(KeyRange::all()).await.unwrap();
    assert_eq!((read.revision, read.range.kvs.len()), (Revision(4), 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn import_stops_if_etcd_returns_without_the_history_that_it_had() {
    for (flags, lines, cause) in [
        (PLAIN_FLAGS, &["del copied", "put new 1", "compaction 3 --physical"][..], "has compacted"),
        ("--data-dir wiped", &[], "went back from 2 to 1"),
        ("--data-dir wiped", &["put copied 2", "put new 1"], "other keys at revision 2"),
        (
            "--data-dir wiped --initial-cluster-token other",
            &["put copied 1", "put new 1"],
            "another cluster ID",
        ),
    ] {
        let Some(mut etcd) = Etcd::find("http", "import_stops_if_etcd_returns") else { return };
        let cluster = Cluster::start(1, &[]).await;
        etcd.start(PLAIN_FLAGS);
        etcd.run(&["put copied 1"]);
        let import = Import::start(&etcd.url, &cluster.nodes[0]);
        import.follows().await;
        import.signal(Signal::STOP);
        etcd.kill();
        etcd.start(flags);
        etcd.run(lines);
        import.signal(Signal::CONT);
        let (status, said) = import.ended();
        assert!(
            status.code() == Some(3) && said.contains(cause) && said.contains("up to its revision 2,"),
            "{said}"
        );
        assert_eq!(cluster.nodes[0].value("new"), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn import_writes_nothing_if_the_last_key_does_not_fit() {
    let Some(mut etcd) = Etcd::find("http", "import_writes_nothing") else { return };
    let cluster = Cluster::start(1, &[]).await;
    etcd.start("--max-request-bytes 16000000");
    // Together they are too large for one page.
    for (key, bytes) in [("a", 8 << 20), ("b", 8 << 20), ("last", limits::REQUEST_CEILING_BYTES)] {
        post(etcd.address, "", "/v3/kv/put", &json!({"key": text(key), "value": text(&"v".repeat(bytes))}))
            .ok();
    }
    let (status, said) = Import::start(&etcd.url, &cluster.nodes[0]).ended();
    assert_eq!(status.code(), Some(4), "{said}");
    assert!(said.contains("cannot import the key that begins with last"), "{said}");
    assert_eq!(cluster.client().range(KeyRange::all()).await.unwrap().revision, Revision(1));
    assert!(!cluster.nodes[0].get("/audit").body.contains("restore begin"));
}

#[tokio::test(flavor = "multi_thread")]
async fn import_from_a_busy_etcd_shares_its_slow_commits_and_keeps_each_revision() {
    const WRITERS_COUNT: i64 = 8;
    const ROUNDS_COUNT: i64 = 100;
    let Some(mut etcd) = Etcd::find("http", "import_from_a_busy_etcd") else { return };
    etcd.start(PLAIN_FLAGS);
    let dir = tempfile::tempdir().unwrap();
    let library =
        preload::build(dir.path(), include_str!("../../membership/slow_syncs.c"), &["-DDELAY_MS=40"]);
    let slow = dir.path().join("slow");
    let mut node = Node::new(1, dir.path(), &[])
        .with_env("LD_PRELOAD", library.to_str().unwrap())
        .with_env("SLOW_WHILE", slow.to_str().unwrap());
    node.start_serving();
    let import = Import::start(&etcd.url, &node);
    import.follows().await;
    fs::write(slow, "").unwrap();

    println!("transactions move keys, and each fourth has a new lease, half of which end at once");
    let (old, new) = tokio::join!(Grpc::connect(etcd.address), Grpc::connect(node.http()));
    let write = async |writer: i64| {
        for round in 0..ROUNDS_COUNT {
            let lease = if round % 4 == 0 { 1 + writer * ROUNDS_COUNT + round } else { 0 };
            if lease != 0 {
                let grant = LeaseGrantRequest { id: lease, ttl: 600 };
                old.call::<LeaseGrantResponse>("Lease/LeaseGrant", &grant).await.unwrap();
            }
            let key = |round: i64| format!("{writer}/{}", round % 6);
            let put = PutRequest { lease, ..PutRequest::new(key(round), round.to_string()) };
            let delete = DeleteRangeRequest::from(KeyRange::key(key(round + 1)));
            let txn = TxnRequest { success: vec![put.into(), delete.into()], ..TxnRequest::default() };
            old.call::<TxnResponse>("KV/Txn", &txn).await.unwrap();
            if round % 8 == 0 {
                old.call::<LeaseRevokeResponse>("Lease/LeaseRevoke", &LeaseRevokeRequest { id: lease })
                    .await
                    .unwrap();
            }
        }
    };
    futures::future::join_all((0..WRITERS_COUNT).map(write)).await;
    import.interrupt();
    let (status, said) = import.ended();
    assert!(status.success() && !said.contains("warning"), "{said}");

    let at = async |store: &Grpc, revision| {
        let read = RangeRequest { revision, ..KeyRange::all().into() };
        let found = store.call::<RangeResponse>("KV/Range", &read).await.unwrap();
        (found.header.unwrap().revision, found.kvs)
    };
    let (last, _) = at(&old, 0).await;
    for revision in 2..=last {
        assert_eq!(at(&new, revision).await, at(&old, revision).await, "at revision {revision}");
    }
    let leases = async |store: &Grpc| {
        let listed = store.call::<LeaseLeasesResponse>("Lease/LeaseLeases", &LeaseLeasesRequest {}).await;
        BTreeSet::from_iter(listed.unwrap().leases.iter().map(|lease| lease.id))
    };
    assert_eq!(leases(&new).await, leases(&old).await);
    let steps = node.figure(r#"aspen_http_requests_total{route="/restore",status="200"}"#);
    assert!((1.0..last as f64 / 2.0).contains(&steps), "{steps} commits for {last} revisions");
}
