//! The table, crossed with every route. `tests/it/availability/standing.rs` checks it on running nodes.

use aspen_service::replica::standing::Standing::{
    self, CatchingUp, CutOff, Excluded, Isolated, Removed, Separate, Serving, Waiting,
};
use axum::http::header::USER_AGENT;
use axum::http::{HeaderMap, HeaderValue};

use super::{Reply, Verdict, end_of, verdict};
use crate::call_kind::{Need, Way};
use crate::etcd::methods;

const STANDINGS: [Standing; 8] =
    [Waiting, Isolated, CatchingUp, Serving, Separate, CutOff, Excluded, Removed];

#[derive(Debug)]
struct Call {
    path: String,
    standing: Standing,
    way: Way,
    need: Need,
    needs_leader: bool,
}

impl Call {
    fn verdict(&self) -> Verdict {
        verdict(self.standing, self.way, self.need, self.needs_leader)
    }

    fn end(&self) -> Option<Reply> {
        end_of(self.standing, self.way, self.need, self.needs_leader)
    }

    fn has_caught_up(&self) -> bool {
        !matches!(self.standing, Waiting | Isolated | CatchingUp)
    }
}

/// Every call of etcd's API in every standing, and the one route of Aspen's API that asks the gate. Its other
/// routes ask the service.
fn all_calls() -> Vec<Call> {
    let table = methods();
    let of_go =
        HeaderMap::from_iter([("client-api-version".parse().unwrap(), HeaderValue::from_static("3.5"))]);
    let of_patroni = HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_static("Patroni/3.0.2"))]);
    let mut routes = vec![("/watch".to_owned(), Way::Own, Need::Watch)];
    for path in methods().into_paths() {
        let route = table.find(&path).unwrap().1;
        for way in [route.way(&HeaderMap::new()), route.way(&of_go), route.way(&of_patroni)] {
            routes.extend(route.row().possible_needs().map(|need| (path.clone(), way, need)));
        }
    }
    let mut calls = Vec::new();
    for (path, way, need) in routes {
        for (standing, needs_leader) in STANDINGS.into_iter().flat_map(|it| [(it, false), (it, true)]) {
            calls.push(Call { path: path.clone(), standing, way, need, needs_leader });
        }
    }
    calls
}

/// Checks `holds` for each call that `is_meant` selects, of which there must be some.
fn check(is_meant: impl Fn(&Call) -> bool, holds: impl Fn(&Call) -> bool) {
    let calls: Vec<Call> = all_calls().into_iter().filter(is_meant).collect();
    assert!(!calls.is_empty());
    for call in calls {
        assert!(
            holds(&call),
            "{}: {call:?} gets {:?}, and ends with {:?}",
            call.path,
            call.verdict(),
            call.end()
        );
    }
}

#[test]
fn a_node_that_serves_answers_every_call_even_in_a_separate_cluster() {
    check(
        |call| call.standing.answers_all(),
        |call| call.verdict() == Verdict::Answer && call.end().is_none(),
    );
}

#[test]
fn a_node_outside_its_cluster_answers_only_about_itself() {
    check(
        |call| call.standing.is_outside() && call.need != Need::Nothing,
        |call| {
            let expected = if call.way.is_grpc() { Reply::Elsewhere } else { Reply::Cause };
            matches!(call.verdict(), Verdict::Refuse(_, reply) if reply == expected)
                && call.end() == Some(expected)
        },
    );
}

#[test]
fn a_node_outside_its_cluster_holds_each_stream_so_that_no_client_spins() {
    check(
        |call| {
            call.standing.is_outside()
                && call.way.is_grpc()
                && matches!(call.need, Need::Watch | Need::LeaderStream)
        },
        |call| call.verdict() == Verdict::Refuse(super::HOLD_MS, Reply::Elsewhere),
    );
}

#[test]
fn calls_about_the_node_itself_are_always_answered() {
    check(|call| call.need == Need::Nothing && !call.needs_leader, |call| call.verdict() == Verdict::Answer);
}

#[test]
fn no_watch_begins_before_the_node_has_caught_up() {
    check(
        |call| !call.has_caught_up() && call.need == Need::Watch,
        |call| match call.way {
            Way::Go => matches!(call.verdict(), Verdict::Refuse(_, Reply::Elsewhere)),
            Way::Grpc | Way::Gateway | Way::Patroni => {
                call.verdict() == Verdict::Wait && call.end().is_none()
            }
            Way::Own => call.verdict() != Verdict::Answer,
        },
    );
}

#[test]
fn the_go_client_gets_no_leader_only_from_a_member_that_is_cut_off() {
    check(
        |call| {
            call.way == Way::Go
                && matches!(call.verdict(), Verdict::Refuse(_, reply) if reply != Reply::Elsewhere)
        },
        |call| call.standing == CutOff && call.needs_leader,
    );
}

#[test]
fn a_member_that_is_cut_off_keeps_its_watches_and_serves_stale_reads() {
    check(
        |call| {
            call.standing == CutOff
                && (call.need == Need::Watch || call.need == Need::State && !call.needs_leader)
        },
        |call| call.verdict() == Verdict::Answer && call.end().is_none(),
    );
}

#[test]
fn a_node_that_catches_up_serves_through_its_leader() {
    check(
        |call| call.standing == CatchingUp && matches!(call.need, Need::Leader | Need::LeaderStream),
        |call| call.verdict() == Verdict::Answer,
    );
}

#[test]
fn the_gateway_refuses_only_after_the_timeout_of_a_request() {
    check(
        |call| call.way == Way::Gateway,
        |call| !matches!(call.verdict(), Verdict::Refuse(after_ms, _) if after_ms < super::REQUEST_TIMEOUT_MS),
    );
}
