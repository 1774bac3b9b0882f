//! A signal during a command's last write ends the command, which reports an unknown outcome.

use std::process::Command;

use super::{Store, ends};
use crate::support::wait_until;

const COMMIT: &str = r#"{"commit":"#;

fn assert_unknown_after_signal(store: &Store, words: &str, request: &'static str) -> String {
    let interrupted = store.race(words, request, 1, |child| {
        assert!(Command::new("kill").arg(child.id().to_string()).status().unwrap().success());
        wait_until("the command ends", || child.try_wait().unwrap().is_some());
    });
    ends(interrupted, 5, &["interrupted", "outcome is unknown"])
}

#[tokio::test]
async fn restore_ends_during_its_commit() {
    let store = Store::start(&[]).await;
    store.put("a=1");
    store.json("backup old.aspen");
    assert_unknown_after_signal(&store, "restore old.aspen --replace", COMMIT);
}

#[tokio::test]
async fn import_ends_during_its_commit() {
    let (source, store) = tokio::join!(Store::start(&[]), Store::start(&[]));
    source.put("a=1");
    assert_unknown_after_signal(&store, &format!("import http://{}", source.node().http()), COMMIT);
}

#[tokio::test]
async fn edit_ends_during_its_write_and_keeps_the_text() {
    let store = Store::start(&[]).await;
    let said = assert_unknown_after_signal(&store, "edit a", "POST /write");
    let path = said.split_once("your text is in ").unwrap().1.lines().next().unwrap();
    assert_eq!(std::fs::read_to_string(path).unwrap(), "edited\n");
}
