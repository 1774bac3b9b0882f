//! `aspen bench --iroh`.

use serde_json::{Value, json};

use crate::support::cluster::Cluster;
use crate::support::tunnel::{aspen, keygen};

#[tokio::test(flavor = "multi_thread")]
async fn bench_puts_a_node_under_load_over_iroh_with_an_admitted_key_only() {
    let dir = tempfile::tempdir().unwrap();
    let (key_file, public_key) = keygen(dir.path(), "client.key");
    let cluster = Cluster::start_in(dir, 1, &["--client-key", &public_key]).await;
    let node = &cluster.nodes[cluster.leader().await];
    let bench = |key_file: &str| {
        let load =
            "--json bench --clients 4 --keys 20 --warmup 0 --duration 0.5 --mix put=1,get=1,range=1,txn=1";
        let mut command = aspen(cluster.dir());
        command.args(load.split(' ')).args(["--iroh", &node.endpoint(), "--key-file", key_file]);
        command.output().unwrap()
    };
    let output = bench(&key_file);
    assert!(output.status.success(), "{output:?}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((report["errors"].as_u64(), report["connections"].as_u64()), (Some(0), Some(1)));
    let written = node.post("/read", &json!({"range": {"prefix": "bench/"}})).ok();
    assert_eq!(written["kvs"].as_array().unwrap().len(), 20);

    let output = bench(&keygen(cluster.dir(), "other.key").0);
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(3) && said.contains("refuses this client"), "{output:?}");
}
