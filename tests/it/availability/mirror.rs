//! A live copy of a prefix follows a real cluster through a restore and the loss of its quorum.

use aspen_client::{Mirror, View};
use aspen_model::limits;
use tokio::time::timeout;

use crate::support::PATIENCE;
use crate::support::cluster::Cluster;
use crate::support::programs::aspen_at;

async fn view_where(
    mirror: &mut Mirror<u32>,
    what: &str,
    condition: impl Fn(&View<u32>) -> bool,
) -> View<u32> {
    loop {
        let view = mirror.view();
        if condition(&view) {
            return view;
        }
        timeout(PATIENCE, mirror.changed()).await.unwrap_or_else(|_| panic!("never {what}: {view:?}"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_of_several_pages_follows_changes_and_reloads_after_a_restore() {
    let cluster = Cluster::start(1, &[]).await;
    let (client, count) = (cluster.client(), limits::RANGE_MAX_KEYS + 1);
    let keys: Vec<_> = (0..count).map(|number| (format!("app/{number}"), "1")).collect();
    for batch in keys.chunks(128) {
        client.set_multi(batch.iter().cloned()).await.unwrap();
    }
    let file = cluster.dir().join("backup");
    let aspen = |words: &[&str]| {
        let output = aspen_at(cluster.nodes[0].http()).args(words).arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    aspen(&["backup"]);
    let mut mirror = client.mirror_json::<u32>("app/").await.unwrap();
    assert_eq!(mirror.view().iter().len(), count);

    client.delete_prefix("app/").await.unwrap();
    let put = client.set_multi([("app/new", "2"), ("app/bad", "two"), ("other", "3")]).await.unwrap();
    let view = view_where(&mut mirror, "changed", |view| view.revision() == put.revision.into()).await;
    assert_eq!((view.iter().len(), view.get("app/new"), view.invalid().len()), (1, Some(&2), 1));

    aspen(&["restore", "--replace"]);
    let restored = view_where(&mut mirror, "restored", |newer| newer.revision() > view.revision()).await;
    assert_eq!((restored.iter().len(), restored.get("app/new"), restored.invalid().len()), (count, None, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn mirror_is_out_of_touch_while_its_member_has_no_quorum() {
    let mut cluster = Cluster::start(3, &[]).await;
    let client = cluster.nodes[0].client();
    client.put("app/a", "1").await.unwrap();
    let mut mirror = client.mirror_json::<u32>("app/").await.unwrap();
    assert!(mirror.view().is_in_touch());

    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let view = view_where(&mut mirror, "out of touch", |view| !view.is_in_touch()).await;
    assert_eq!(view.get("app/a"), Some(&1));

    cluster.nodes[1].start();
    client.put("app/a", "2").await.unwrap();
    view_where(&mut mirror, "in touch", |view| view.is_in_touch() && view.get("app/a") == Some(&2)).await;
}
