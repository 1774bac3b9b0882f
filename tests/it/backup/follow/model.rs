//! Makes random writes through both APIs, and compares what a chain and the cluster's history say about them
//! with a model.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::Site;
use crate::support::cluster::Cluster;
use crate::support::node::Node;

/// They are few, so that a transaction often changes one of them several times.
const KEYS: [&str; 5] = ["k/a/1", "k/a/2", "k/b/1", "k/b/2", "k/c"];

/// The value and the lease of each key.
type State = BTreeMap<&'static str, (String, u64)>;

struct Model {
    random: StdRng,
    now: State,
    /// The state at each revision.
    states: Vec<State>,
    /// The revision, the key, and the value unless it is a delete.
    changes: Vec<Value>,
    /// The only lease that has not ended.
    lease: u64,
}

fn base64(text: &str) -> String {
    BASE64.encode(text.as_bytes())
}

impl Model {
    fn key(&mut self) -> &'static str {
        KEYS[self.random.random_range(0..KEYS.len())]
    }

    fn new_row(&mut self) -> (String, u64) {
        (format!("v{}", self.changes.len()), if self.random.random_bool(0.2) { self.lease } else { 0 })
    }

    fn put(&mut self, key: &'static str, row: (String, u64)) {
        self.changes.push(json!([self.states.len(), key, row.0]));
        self.now.insert(key, row);
    }

    fn delete(&mut self, is_chosen: impl Fn(&str, u64) -> bool) {
        for (key, _) in self.now.extract_if(.., |key, (_, lease)| is_chosen(key, *lease)) {
            self.changes.push(json!([self.states.len(), key, null]));
        }
    }

    /// Applies a random put of Aspen's API to the model, and returns its JSON. So do the next two for any
    /// operation.
    fn own_put(&mut self) -> Value {
        let (key, (value, lease)) = (self.key(), self.new_row());
        self.put(key, (value.clone(), lease));
        json!({"key": key, "value": value, "lease": (lease != 0).then_some(lease)})
    }

    fn own_operation(&mut self) -> Value {
        let key = self.key();
        match self.random.random_range(0..9) {
            0 => {
                self.delete(|it, _| it == key);
                json!({"delete": {"key": key}})
            }
            1 => {
                self.delete(|it, _| it.starts_with(&key[..3]));
                json!({"delete_prefix": {"prefix": &key[..3]}})
            }
            2 => {
                self.delete(|it, _| it >= key);
                json!({"delete_range": {"start": key, "end": "l"}})
            }
            3 => json!({"get": {"key": key}}),
            4 => json!({"range": {"prefix": key}}),
            _ => json!({"put": self.own_put()}),
        }
    }

    fn etcd_operation(&mut self, key: &'static str) -> Value {
        let (new, encoded) = (self.new_row(), base64(key));
        match (self.random.random_range(0..7), self.now.get(key).cloned()) {
            (0, _) => {
                self.delete(|it, _| it == key);
                json!({"request_delete_range": {"key": encoded, "range_end": base64(&format!("{key}~")), "prev_kv": true}})
            }
            (1, _) => json!({"request_range": {"key": encoded}}),
            (2, _) => {
                let never =
                    json!({"key": encoded, "target": "VERSION", "result": "GREATER", "version": 1 << 30});
                let skipped = json!({"request_delete_range": {"key": encoded}});
                json!({"request_txn": {"compare": [never], "success": [skipped], "failure": [self.etcd_operation(key)]}})
            }
            (3, Some((value, _))) => {
                self.put(key, (value, new.1));
                json!({"request_put": {"key": encoded, "lease": new.1, "ignore_value": true}})
            }
            (4, Some((_, lease))) => {
                self.put(key, (new.0.clone(), lease));
                json!({"request_put": {"key": encoded, "value": base64(&new.0), "ignore_lease": true}})
            }
            _ => {
                self.put(key, new.clone());
                json!({"request_put": {"key": encoded, "value": base64(&new.0), "lease": new.1}})
            }
        }
    }

    fn write(&mut self, node: &Node) {
        let (changes_count, length) = (self.changes.len(), self.random.random_range(1..=KEYS.len()));
        let (path, body) = match self.random.random_range(0..12) {
            0 => {
                let ended = self.lease;
                self.delete(|_, lease| lease == ended);
                self.grant_next_lease(node);
                ("/v3/lease/revoke", json!({"ID": ended}))
            }
            1 => (
                "/write",
                json!({"set_multi": {"pairs": Vec::from_iter((0..length).map(|_| self.own_put()))}}),
            ),
            // etcd's API allows one change of each key in a transaction.
            2..5 => {
                let operations =
                    Vec::from_iter(KEYS[..length].iter().rev().map(|key| self.etcd_operation(key)));
                ("/v3/kv/txn", json!({"success": operations}))
            }
            _ => (
                "/write",
                json!({"txn": {"success": Vec::from_iter((0..2 * length).map(|_| self.own_operation()))}}),
            ),
        };
        node.post(path, &body).ok();
        if self.changes.len() > changes_count {
            self.states.push(self.now.clone());
        }
    }

    fn grant_next_lease(&mut self, node: &Node) {
        self.lease += 1;
        node.post("/leases", &json!({"ttl_s": 3600, "lease": self.lease})).ok();
    }

    /// The keys that one of these revisions lacks although the revision before had them, as `--deleted`
    /// restores them.
    fn deleted_between(&self, start: usize, end: usize) -> State {
        let steps = self.states[start..=end].windows(2);
        let deleted = steps.flat_map(|step| step[0].iter().filter(|(key, _)| !step[1].contains_key(*key)));
        deleted.map(|(key, row)| (*key, self.states[start].get(key).unwrap_or(row).clone())).collect()
    }

    /// Chooses the flags of an undo, and returns them with the state that it must leave, unless it must be
    /// refused.
    fn undo(&mut self) -> (String, Option<State>) {
        let start = self.random.random_range(2..self.states.len());
        let end = (start + self.random.random_range(1..6)).min(self.states.len() - 1);
        let (replaces, only_deleted): (bool, bool) = (self.random.random(), self.random.random_bool(0.7));
        let selectors: [(_, &[&str]); 3] =
            [("--prefix k/", &KEYS), ("--key k/c", &["k/c"]), ("--match k/*/1", &["k/a/1", "k/b/1"])];
        let (selector, keys) = selectors[self.random.random_range(0..selectors.len())];
        let source = if only_deleted { self.deleted_between(start, end) } else { self.states[start].clone() };
        let mut after = self.now.clone();
        for key in keys.iter().filter(|key| replaces || !self.now.contains_key(*key)) {
            match source.get(key) {
                Some(row) if [0, self.lease].contains(&row.1) => drop(after.insert(key, row.clone())),
                None if !only_deleted => drop(after.remove(key)),
                _ => {}
            }
        }
        let mut flags = format!("{selector} --rev {start}");
        flags.extend(replaces.then_some(" --replace"));
        flags.extend(only_deleted.then(|| format!(" --deleted --until-rev {end}")));
        // A selector is refused as mistyped if it matches no key in the source, and none to delete.
        let is_matched = keys.iter().any(|key| source.contains_key(key)) || after != self.now;
        (flags, is_matched.then_some(after))
    }
}

fn state_of(kvs: &Value) -> State {
    let row = |kv: &Value| {
        let key = KEYS.into_iter().find(|key| kv["key"] == *key).unwrap();
        (key, (kv["value"].as_str().unwrap().to_owned(), kv["lease"].as_u64().unwrap()))
    };
    kvs.as_array().unwrap().iter().map(row).collect()
}

fn reset(node: &Node, state: &State) {
    let mut operations = vec![json!({"delete_prefix": {"prefix": "k/"}})];
    for (key, (value, lease)) in state {
        operations
            .push(json!({"put": {"key": key, "value": value, "lease": (*lease != 0).then_some(lease)}}));
    }
    node.post("/write", &json!({"txn": {"success": operations}})).ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_and_history_agree_with_a_model() {
    for seed in 0..3 {
        let (site, cluster) = (Site::new(), Cluster::start(1, &[]).await);
        let (node, mut follower) = (&cluster.nodes[0], site.follow(&cluster, ""));
        follower.await_line("started");
        // A new cluster is at revision 1.
        let (random, states) = (StdRng::seed_from_u64(seed), vec![State::new(); 2]);
        let mut model = Model { random, now: State::new(), states, changes: Vec::new(), lease: 0 };
        model.grant_next_lease(node);
        (0..80).for_each(|_| model.write(node));
        // No earlier revision has this key.
        node.put("late", "");
        site.await_revision(&cluster, model.states.len() as u64);
        follower.stop();

        for source in ["", "--backup chains"] {
            let output = site.command(&cluster, &format!("history --prefix k/ {source}")).output().unwrap();
            let lines =
                serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().map(Result::unwrap);
            let changes = Vec::from_iter(lines.map(|it| json!([it["revision"], it["key"], it["value"]])));
            assert_eq!(changes, model.changes, "seed {seed}: history {source}");
            for (revision, state) in model.states.iter().enumerate().skip(2).step_by(5) {
                let words = format!("range --rev {revision} {source}");
                assert_eq!(state_of(&site.run(&cluster, &words)), *state, "seed {seed}: {words}");
            }
        }
        let undos = Vec::from_iter(std::iter::repeat_with(|| model.undo()).take(40));
        for (flags, expected) in undos {
            for words in ["", "chains"].map(|source| format!("restore {source} {flags}")) {
                let output = site.command(&cluster, &words).output().unwrap();
                assert_eq!(
                    output.status.code(),
                    Some(expected.is_none().into()),
                    "seed {seed}: {words}: {output:?}"
                );
                let found = node.post("/read", &json!({"range": {"prefix": "k/"}})).ok();
                assert_eq!(
                    state_of(&found["kvs"]),
                    *expected.as_ref().unwrap_or(&model.now),
                    "seed {seed}: {words}"
                );
                reset(node, &model.now);
            }
        }
        for source in ["", "chains"] {
            let report = site.run(&cluster, &format!("restore {source} --key late --rev 2 --replace"));
            assert_eq!(report["counts"]["delete"], 1, "seed {seed}: {source}");
            node.put("late", "");
        }
        let other = Cluster::start(1, &[]).await;
        other.nodes[0].put("late", "");
        let output = site.command(&other, "restore chains --key late --rev 2 --replace").output().unwrap();
        assert_eq!(output.status.code(), Some(1), "another cluster's chain is probably the wrong one");
    }
}
