//! A client uses one cluster for its whole life, whichever nodes answer at its addresses.

use super::*;

fn both() -> [ClusterId; 2] {
    [ClusterId::random(), ClusterId::random()]
}

fn client_of(cluster_id: ClusterId, nodes: &[&FakeNode]) -> KvClient {
    let addresses = nodes.iter().map(|node| Address::from(node.address));
    KvClient::builder().addresses(addresses).cluster_id(cluster_id).build().unwrap()
}

async fn get(client: &KvClient) -> Result<Option<KeyValue>, ClientError> {
    client.get("a").await
}

fn empty() -> Act {
    Act::Answer(200, json!({"revision": 0, "kvs": [], "more": false}))
}

#[tokio::test]
async fn the_first_answer_that_names_a_cluster_pins_clones_too() {
    let [own, _] = both();
    let unformed = FakeNode::start([refused(503, &KvError::NotInitialized), written(2)]).await;
    let node = FakeNode::start_in(Some(own), [written(1)]).await;
    let client = client(&[unformed.address, node.address]);
    put(&client).await.unwrap();
    put(&client.clone()).await.unwrap();
    assert_eq!(unformed.meant_for(), [None], "it names none, so none is known");
    assert_eq!(node.meant_for(), [None, Some(own)]);
}

#[tokio::test]
async fn node_of_another_cluster_is_passed_over_and_gets_no_write() {
    let [own, other] = both();
    let foreign = FakeNode::start_in(Some(other), [empty()]).await;
    let member = FakeNode::start_in(Some(own), [written(4)]).await;
    let client = client_of(own, &[&foreign, &member]);
    assert_eq!(put(&client).await.unwrap().revision, 4);
    put(&client).await.unwrap();
    assert_eq!(foreign.meant_for(), [Some(own)], "it is not asked again");
    assert_eq!(member.meant_for(), [Some(own), Some(own)]);
}

#[tokio::test]
async fn where_all_are_of_another_cluster_it_is_said_at_once_with_both_ids_and_what_to_do() {
    let [own, other] = both();
    let nodes =
        [FakeNode::start_in(Some(other), [empty()]).await, FakeNode::start_in(Some(other), [empty()]).await];
    let client = client_of(own, &[&nodes[0], &nodes[1]]);
    let change = client.admin().change_membership(MembershipChange::default());
    for error in [get(&client).await.unwrap_err(), put(&client).await.unwrap_err(), change.await.unwrap_err()]
    {
        assert!(matches!(error, ClientError::OtherCluster { elsewhere: None, .. }), "{error}");
        assert_eq!(
            (error.code(), error.is_outcome_unknown(), error.is_unavailable()),
            ("other_cluster", false, true)
        );
        let message = error.to_string();
        assert!(message.contains(&own.to_string()) && message.contains(&other.to_string()), "{message}");
        assert!(error.action().contains("lost its data directory"), "{}", error.action());
        assert!(error.action().contains("aspen-node recover"), "{}", error.action());
    }
    assert!(matches!(client.backup().await, Err(ClientError::OtherCluster { .. })));
    assert_eq!(nodes.map(|node| node.requests().len()), [4, 4]);
}

#[tokio::test]
async fn own_nodes_that_do_not_answer_are_reported_with_the_other_cluster() {
    let [own, other] = both();
    let foreign = FakeNode::start_in(Some(other), [empty()]).await;
    let gone = dead().await;
    let addresses = [foreign.address, gone].map(Address::from);
    let client = KvClient::builder().addresses(addresses).cluster_id(own).build().unwrap();
    let error = get(&client).await.unwrap_err();
    let ClientError::OtherCluster { elsewhere: Some(elsewhere), .. } = &error else { panic!("{error}") };
    assert!(elsewhere.contains(&gone.to_string()) && error.to_string().ends_with(elsewhere), "{error}");

    let unresponsive = FakeNode::start_in(Some(own), [refused(503, &no_quorum())]).await;
    let addresses = [foreign.address, unresponsive.address].map(Address::from);
    let client = KvClient::builder().addresses(addresses).cluster_id(own);
    let error = get(&client.timeout(Duration::from_millis(300)).build().unwrap()).await.unwrap_err();
    assert_eq!(error.code(), "no_quorum", "what the own cluster says counts: {error}");
}

/// Starts a node of another cluster that receives a request before the client is pinned, and answers it
/// afterwards.
async fn race(own: ClusterId, other: ClusterId, then: [Act; 2]) -> (KvClient, FakeNode, Arc<Notify>) {
    let trigger = Arc::new(Notify::new());
    let late = Act::AnswerLater(
        trigger.clone(),
        200,
        json!({"revision": 1, "succeeded": true, "results": [{"put": {}}], "replayed": false}),
    );
    let foreign = FakeNode::start_in(Some(other), [late, Act::HangUp]).await;
    let member = FakeNode::start_in(Some(own), then).await;
    (client_within(&[foreign.address, member.address], Duration::from_secs(2)), foreign, trigger)
}

async fn learn_own(client: &KvClient, foreign: &FakeNode, trigger: &Notify) {
    while foreign.requests().is_empty() {
        tokio::task::yield_now().await;
    }
    get(client).await.unwrap();
    trigger.notify_one();
}

#[tokio::test]
async fn write_that_another_cluster_took_before_the_own_was_known_is_not_taken_for_done() {
    let [own, other] = both();
    let (client, foreign, trigger) = race(own, other, [empty(), written(7)]).await;
    let (written, ()) = tokio::join!(put(&client), learn_own(&client, &foreign, &trigger));
    assert_eq!(written.unwrap().revision, 7, "its own cluster has it");

    let (client, foreign, trigger) = race(own, other, [empty(), refused(503, &no_quorum())]).await;
    let (failed, ()) = tokio::join!(put(&client), learn_own(&client, &foreign, &trigger));
    let error = failed.unwrap_err();
    assert_eq!((error.code(), error.outcome_unknown()), ("no_quorum", Some(Effect::Write)), "{error}");
}

#[tokio::test]
async fn change_that_another_cluster_may_have_made_is_not_sent_again_and_its_outcome_is_unknown() {
    let [own, other] = both();
    let (client, foreign, trigger) = race(own, other, [empty(), written(7)]).await;
    let change = client.admin().change_membership(MembershipChange::default());
    let (failed, ()) = tokio::join!(change, learn_own(&client, &foreign, &trigger));
    let error = failed.unwrap_err();
    assert!(matches!(error, ClientError::OtherCluster { .. }), "{error}");
    assert_eq!(error.outcome_unknown(), Some(Effect::Change));
    assert!(error.to_string().contains("may or may not have taken effect in either cluster"), "{error}");
    assert!(error.action().contains("both clusters"), "{}", error.action());
}

#[tokio::test]
async fn init_is_for_a_node_of_whichever_cluster() {
    let [own, other] = both();
    let refusal = json!({"error": {"code": "already_initialized", "message": "it does", "action": "none"}});
    let node = FakeNode::start_in(Some(other), [Act::Answer(409, refusal)]).await;
    let error = client_of(own, &[&node]).admin().init().await.unwrap_err();
    assert_eq!((error.code(), node.meant_for()), ("already_initialized", vec![None]));
}

/// Prepares a client as a program's next run would: it remembers the cluster IDs that earlier clients saved
/// in `dir`.
fn client_that_remembers(dir: &tempfile::TempDir, nodes: &[&FakeNode]) -> KvClientBuilder {
    let addresses = nodes.iter().map(|node| Address::from(node.address));
    KvClient::builder()
        .addresses(addresses)
        .known_clusters(KnownClusters::in_dir(dir.path().join("clusters")))
}

#[tokio::test]
async fn the_next_client_asks_for_the_remembered_cluster_from_its_first_request_on() {
    let [own, other] = both();
    let dir = tempfile::tempdir().unwrap();
    let member = FakeNode::start_in(Some(own), [written(1)]).await;
    let unresponsive = FakeNode::start_in(Some(own), []).await;
    put(&client_that_remembers(&dir, &[&member, &unresponsive]).build().unwrap()).await.unwrap();
    put(&client_that_remembers(&dir, &[&member]).build().unwrap()).await.unwrap();
    assert_eq!(member.meant_for(), [None, Some(own)]);

    // All addresses were given as those of one cluster, the one that was not asked included.
    let known = KnownClusters::in_dir(dir.path().join("clusters"));
    assert_eq!(known.at(&unresponsive.address.into()), Some(own));
    let foreign = FakeNode::start_in(Some(other), [written(1)]).await;
    known.note(&foreign.address.into(), own).unwrap();
    let error = put(&client_that_remembers(&dir, &[&foreign]).build().unwrap()).await.unwrap_err();
    assert_eq!((error.code(), error.is_outcome_unknown()), ("other_cluster", false));
    let message = error.to_string();
    assert!(
        message.contains(&format!("belongs to cluster {other}, but previously belonged to cluster {own}")),
        "{error}"
    );
    assert!(error.action().contains("confirm its ID once"), "{}", error.action());
    assert_eq!(foreign.meant_for(), [Some(own)]);

    let accepting = client_that_remembers(&dir, &[&foreign]).cluster_id(other).build().unwrap();
    put(&accepting).await.unwrap();
    assert_eq!(known.at(&foreign.address.into()), Some(other), "the one that was asked for takes its place");

    let error = client_that_remembers(&dir, &[&foreign, &member]).build().unwrap_err();
    assert!(matches!(&error, BuildError::SeveralClusters { known } if known.len() == 2), "{error}");
    let pinned = client_that_remembers(&dir, &[&foreign, &member]).cluster_id(own).build().unwrap();
    assert_eq!(put(&pinned).await.unwrap().revision, 1);
}

#[tokio::test]
async fn a_cluster_whose_id_cannot_be_saved_still_serves() {
    let [own, _] = both();
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("clusters"), "no directory").unwrap();
    let member = FakeNode::start_in(Some(own), [written(1)]).await;
    put(&client_that_remembers(&dir, &[&member]).build().unwrap()).await.unwrap();
}

/// The error of a read by a client of the cluster `own`.
async fn failure_at(own: ClusterId, addresses: &[SocketAddr]) -> ClientError {
    let client = KvClient::builder().addresses(addresses.iter().copied().map(Address::from)).cluster_id(own);
    get(&client.impatient().build().unwrap()).await.unwrap_err()
}

#[tokio::test]
async fn a_recovery_is_no_outage_whatever_else_has_gone() {
    let [own, other] = both();
    let recovered = FakeNode::start_in(Some(own.successor()), [empty()]).await.address;
    let removed = json!({"error": ErrorBody::new("removed", "it was removed", "none")});
    for gone in [
        dead().await,
        FakeNode::start_in(Some(other), [empty()]).await.address,
        FakeNode::start([refused(503, &KvError::NotInitialized)]).await.address,
        FakeNode::start_in(Some(own), [Act::Answer(503, removed)]).await.address,
    ] {
        for addresses in [[recovered, gone], [gone, recovered]] {
            let error = failure_at(own, &addresses).await;
            assert!(!error.is_outage() && error.to_string().contains("was recovered"), "{error}");
            assert!(error.action().starts_with("`aspen-node recover` keeps the data"), "{}", error.action());
        }
    }
}

#[tokio::test]
async fn a_cluster_may_return_while_a_member_answers_or_only_an_unrelated_cluster_does() {
    let [own, other] = both();
    let recovered = FakeNode::start_in(Some(own.successor()), [empty()]).await;
    let stalled = json!({"error": ErrorBody::new("disk_stalled", "its disk hangs", "none")});
    let member = FakeNode::start_in(Some(own), [Act::Answer(503, stalled)]).await;
    let unrelated = FakeNode::start_in(Some(other), [empty()]).await;
    for addresses in [[member.address, recovered.address], [unrelated.address, dead().await]] {
        let error = failure_at(own, &addresses).await;
        assert!(error.is_outage() && !error.to_string().contains("was recovered"), "{error}");
    }
}
