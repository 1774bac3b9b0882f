use std::pin::pin;
use std::sync::{Arc, Mutex};

use aspen_model::ClusterVersion;
use futures::FutureExt;
use tokio::time::advance;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const MEMBER: NodeId = NodeId(1);

fn table() -> Reports {
    Reports::new(|| vec![MEMBER])
}

fn due(reports: &Reports) -> Vec<Call> {
    reports.due_calls().now_or_never().unwrap_or_default()
}

fn scheduled(reports: &Reports) -> Vec<Call> {
    reports.schedule();
    due(reports)
}

fn fail(reports: &Reports, call: Call) {
    reports.note(call, (MemberView::without_report(call.node_id, Some(1), String::new()), None));
}

/// Answers as a machine that pins the cluster version.
fn answer(reports: &Reports, call: Call, name: &str) {
    let rollback =
        Some(RollbackTerms { version_max: Some(ClusterVersion::THIRD), ..RollbackTerms::default() });
    let mut report = MemberReport::default();
    let declaration = report.vitals.declaration.get_or_insert_default();
    (declaration.name, declaration.rollback) = (name.to_owned(), rollback);
    let view = MemberView::with_report(call.node_id, report);
    reports.note(call, (view, None));
}

#[tokio::test(start_paused = true)]
async fn readers_share_a_call_that_is_recent_enough() {
    let reports = table();
    let (mut first, mut second) = (pin!(reports.views(Duration::ZERO)), pin!(reports.views(Duration::ZERO)));
    assert!((&mut first).now_or_never().is_none() && (&mut second).now_or_never().is_none());
    let [call] = due(&reports)[..] else { panic!("one call is due") };
    let mut third = pin!(reports.views(SECOND));
    assert!((&mut third).now_or_never().is_none());
    answer(&reports, call, "a");
    for reader in [first, second, third, pin!(reports.views(SECOND))] {
        assert!(reader.now_or_never().unwrap()[0].report.is_some());
    }
    assert!(due(&reports).is_empty());

    advance(SECOND).await;
    assert!(reports.views(SECOND).now_or_never().is_none());
    assert_eq!(due(&reports).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_age_of_zero_neither_takes_nor_awaits_an_earlier_call() {
    let reports = table();
    let earlier = scheduled(&reports)[0];
    let mut reader = pin!(reports.views(Duration::ZERO));
    assert!((&mut reader).now_or_never().is_none());
    let later = due(&reports)[0];
    answer(&reports, earlier, "earlier");
    assert!((&mut reader).now_or_never().is_none());
    answer(&reports, later, "later");
    assert!(reader.now_or_never().is_some());

    fail(&reports, earlier);
    assert!(reports.last(MEMBER).is_some_and(|last| last.answers && last.name == "later"));
}

#[tokio::test(start_paused = true)]
async fn an_unresponsive_member_keeps_its_report_and_is_retried_with_one_call_at_a_time() {
    let reports = table();
    answer(&reports, scheduled(&reports)[0], "a");
    assert!(scheduled(&reports).is_empty());
    advance(IDLE_MAX_AGE).await;
    fail(&reports, scheduled(&reports)[0]);
    assert!(reports.last(MEMBER).is_some_and(|last| !last.answers && last.name == "a"));
    assert!(reports.renew_responsive(Duration::ZERO).now_or_never().is_some());
    assert_eq!((scheduled(&reports).len(), scheduled(&reports).len()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn without_a_poller_a_reader_gets_no_old_report() {
    let reports = table();
    answer(&reports, scheduled(&reports)[0], "a");
    assert!(reports.views(Duration::ZERO).await[0].report.is_none());
    assert!(!reports.last(MEMBER).unwrap().answers);
}

#[tokio::test(start_paused = true)]
async fn the_terms_of_a_removed_member_are_kept_until_its_machine_returns_or_for_an_hour() {
    let member = Arc::new(Mutex::new(MEMBER));
    let shared = member.clone();
    let reports = Reports::new(move || vec![*shared.lock().unwrap()]);
    let replace_with = |node_id, name| {
        *member.lock().unwrap() = NodeId(node_id);
        answer(&reports, scheduled(&reports)[0], name);
        reports.departed(|id| id == NodeId(node_id)).len()
    };
    assert_eq!([replace_with(1, "a"), replace_with(2, "a"), replace_with(3, "b")], [0, 0, 1]);
    assert!(!reports.last(NodeId(2)).unwrap().answers);
    advance(DEPARTED_KEPT).await;
    assert_eq!(replace_with(3, "b"), 0);
}
