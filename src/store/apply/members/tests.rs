use aspen_model::{Joiner, NodeInfo, Request, reply};
use bytes::Bytes;
use openraft::testing::log_id;

use super::*;
use crate::apply::tests::apply;
use crate::mvcc::tables::TableWriter;
use crate::types::TypeConfig;

const HOUR_MS: u64 = 60 * 60 * 1_000;

fn hash(of: u8) -> SecretHash {
    SecretHash([of; 32])
}

fn joiner(key: u8, incarnation: u64) -> Joiner {
    Joiner { public_key: PublicKey([key; 32]), incarnation, wants_vote: true, supports: ClusterVersion(2) }
}

fn member(node_id: u64, key: u8, incarnation: u64, starts: u64, supports: u32) -> MemberRecord {
    MemberRecord { node_id, public_key: Bytes::copy_from_slice(&[key; 32]), incarnation, starts, supports }
}

/// The id that a node got, or 0 for what gives none.
fn run(tables: &mut TableWriter, admission: Admission, now_ms: u64) -> Result<u64, JoinRefusal> {
    let request = Request { accepted_at_ms: now_ms, ..Request::new(admission) };
    match apply(tables, &request) {
        Ok(reply) => match reply.outcome {
            Some(reply::Outcome::Admission(AdmissionReply { node_id })) => Ok(node_id),
            other => panic!("{other:?}"),
        },
        Err(KvError::JoinRefused(refusal)) => Err(refusal),
        Err(error) => panic!("{error}"),
    }
}

fn issue(tables: &mut TableWriter, of: u8, now_ms: u64, uses: u32) -> Result<u64, JoinRefusal> {
    run(tables, Admission::issue(&hash(of), now_ms + HOUR_MS, uses), now_ms)
}

fn redeem(tables: &mut TableWriter, of: u8, now_ms: u64, joiner: Joiner) -> Result<u64, JoinRefusal> {
    run(tables, Admission::redeem(&hash(of), &joiner), now_ms)
}

/// Voters by id and key, and learners.
fn become_members(tables: &mut TableWriter, index: u64, voters: &[(u64, u8)], learners: &[(u64, u8)]) {
    let stored = stored(index, voters, learners);
    let mut applier = Applier::begin(tables).unwrap();
    applier.membership(&stored).unwrap();
    applier.finish();
}

fn stored(index: u64, voters: &[(u64, u8)], learners: &[(u64, u8)]) -> StoredMembership {
    let info = |key: u8| NodeInfo { public_key: PublicKey([key; 32]), ..NodeInfo::default() };
    let nodes: BTreeMap<NodeId, NodeInfo> =
        voters.iter().chain(learners).map(|(id, key)| (NodeId(*id), info(*key))).collect();
    let voters = voters.iter().map(|(id, _)| NodeId(*id)).collect();
    let membership = openraft::Membership::new(vec![voters], nodes).unwrap();
    StoredMembership::new(Some(log_id::<TypeConfig>(1, NodeId(1), index)), membership)
}

#[test]
fn a_ticket_lets_in_as_many_as_it_was_issued_for_and_each_of_them_once() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1), (7, 7)], &[]);
    issue(&mut tables, 1, 0, 2).unwrap();
    assert_eq!(redeem(&mut tables, 1, 1, joiner(10, 1)), Ok(8));
    assert_eq!(redeem(&mut tables, 1, 2, joiner(10, 1)), Ok(8), "asked again");
    assert_eq!(redeem(&mut tables, 1, 3, joiner(11, 1)), Ok(9));
    assert_eq!(redeem(&mut tables, 1, 4, joiner(12, 1)), Err(JoinRefusal::UsedUp));
    let late = 9 * HOUR_MS;
    assert_eq!(redeem(&mut tables, 1, late, joiner(11, 1)), Ok(9), "after it expired as well");
    let expired = redeem(&mut tables, 1, late, joiner(12, 1)).unwrap_err();
    assert_eq!(expired, JoinRefusal::Expired { ago_ms: 8 * HOUR_MS });
    assert_eq!(redeem(&mut tables, 2, 5, joiner(12, 1)), Err(JoinRefusal::UnknownTicket));
}

#[test]
fn a_revoked_ticket_admits_no_node_and_those_that_joined_stay() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1)], &[]);
    for of in [1, 2] {
        assert_eq!(issue(&mut tables, of, 0, 2), Ok(0));
    }
    assert_eq!(redeem(&mut tables, 1, 1, joiner(2, 1)), Ok(2));
    become_members(&mut tables, 2, &[(1, 1)], &[(2, 2)]);
    let ids = |tables: &TableWriter, now_ms| -> Vec<(TicketId, u32)> {
        let outstanding = admissions::outstanding(tables, now_ms).unwrap();
        outstanding.iter().map(|ticket| (ticket.id, ticket.uses_left)).collect()
    };
    let [first, second] = [1, 2].map(|of| TicketId::of(&hash(of)));
    assert_eq!(ids(&tables, 1), [(first, 1), (second, 2)]);
    assert_eq!(ids(&tables, HOUR_MS), [], "they expired");

    for _ in 0..2 {
        assert_eq!(run(&mut tables, Admission::revoke(first), 1), Ok(0));
        assert_eq!(ids(&tables, 1), [(second, 2)]);
    }
    assert_eq!(redeem(&mut tables, 1, 2, joiner(3, 1)), Err(JoinRefusal::UnknownTicket));
    assert!(admissions::node(&tables, NodeId(2)).unwrap().unwrap().is_member);
    assert_eq!(redeem(&mut tables, 2, 2, joiner(3, 1)), Ok(3));
}

#[test]
fn a_redeemed_ticket_is_outstanding_until_its_node_is_a_member() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1)], &[]);
    issue(&mut tables, 1, 0, 1).unwrap();
    assert_eq!(redeem(&mut tables, 1, 1, joiner(2, 1)), Ok(2));
    for now_ms in [1, 9 * HOUR_MS] {
        let outstanding = admissions::outstanding(&tables, now_ms).unwrap();
        let ids: Vec<_> = outstanding.iter().map(|ticket| (ticket.id, ticket.uses_left)).collect();
        assert_eq!(ids, [(TicketId::of(&hash(1)), 0)]);
        assert!(admissions::open_secrets(&tables, now_ms).unwrap().is_empty());
    }
    become_members(&mut tables, 2, &[(1, 1)], &[(2, 2)]);
    assert!(admissions::outstanding(&tables, 1).unwrap().is_empty());
}

#[test]
fn a_learner_whose_admission_was_displaced_gets_its_vote_from_version_4_on() {
    for version in [3, 4] {
        let mut tables = TableWriter::default();
        become_members(&mut tables, 1, &[(1, 1)], &[]);
        run(&mut tables, Admission::record(vec![member(1, 1, 1, 1, 4)]), 0).unwrap();
        run(&mut tables, Admission::raise_version(ClusterVersion(version)), 0).unwrap();
        issue(&mut tables, 1, 0, 2).unwrap();
        for id in [2, 3] {
            let joiner = Joiner { supports: ClusterVersion::FOURTH, ..joiner(2, id) };
            assert_eq!(redeem(&mut tables, 1, 1, joiner), Ok(id));
        }
        become_members(&mut tables, 2, &[(1, 1)], &[(2, 2)]);
        run(&mut tables, Admission::record(vec![member(2, 2, 2, 1, 4)]), 2).unwrap();
        assert_eq!(admissions::node(&tables, NodeId(2)).unwrap().unwrap().wants_vote, version == 4);
        assert_eq!(admissions::node(&tables, NodeId(3)).unwrap().is_none(), version == 4);
    }
}

#[test]
fn no_client_lets_anybody_in() {
    assert_eq!(Request::new(Admission::record(Vec::new())).validate(), Err(KvError::NotForClients));
}

#[test]
fn a_member_is_not_let_in_twice_and_an_id_never_given_again() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1)], &[]);
    issue(&mut tables, 1, 0, 5).unwrap();
    assert_eq!(redeem(&mut tables, 1, 1, joiner(2, 1)), Ok(2));
    // With another directory, before it was a member: it starts again, and uses the ticket once more.
    assert_eq!(redeem(&mut tables, 1, 1, joiner(2, 2)), Ok(3));
    become_members(&mut tables, 2, &[(1, 1)], &[(3, 2)]);
    let again = redeem(&mut tables, 1, 2, joiner(2, 3)).unwrap_err();
    assert_eq!(again, JoinRefusal::AlreadyMember { node_id: NodeId(3) });
    assert!(admissions::node(&tables, NodeId(3)).unwrap().unwrap().wants_vote);
    become_members(&mut tables, 3, &[(1, 1), (3, 2)], &[]);
    assert!(!admissions::node(&tables, NodeId(3)).unwrap().unwrap().wants_vote, "it has it");
    become_members(&mut tables, 4, &[(1, 1)], &[]);
    assert_eq!(admissions::node(&tables, NodeId(3)).unwrap(), None);
    assert_eq!(redeem(&mut tables, 1, 3, joiner(2, 3)), Ok(4), "removed, it comes back as another");
}

#[test]
fn ticket_is_not_used_up_where_no_id_is_left() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1), (u64::MAX, 2)], &[]);
    issue(&mut tables, 1, 0, 1).unwrap();
    for _ in 0..2 {
        assert_eq!(redeem(&mut tables, 1, 1, joiner(3, 1)), Err(JoinRefusal::NoIdLeft));
    }
}

#[test]
fn the_first_word_about_a_members_directory_counts_until_it_is_removed() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1), (2, 2)], &[]);
    let note = |tables: &mut TableWriter, incarnation| {
        let members = vec![member(2, 2, incarnation, 1, 1), member(2, 9, 7, 1, 1), member(5, 5, 7, 1, 1)];
        assert_eq!(run(tables, Admission::record(members), 0), Ok(0));
        admissions::nodes(tables)
            .unwrap()
            .iter()
            .map(|(id, known)| (id.0, known.incarnation))
            .collect::<Vec<_>>()
    };
    assert_eq!(note(&mut tables, 20), [(2, 20)]);
    assert_eq!(note(&mut tables, 21), [(2, 20)]);
    become_members(&mut tables, 2, &[(1, 1)], &[]);
    become_members(&mut tables, 3, &[(1, 1)], &[(2, 2)]);
    assert_eq!(note(&mut tables, 22), [(2, 22)]);
}

#[test]
fn the_version_rises_once_all_members_support_it_and_never_falls() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1), (2, 2)], &[(3, 3)]);
    let record = |tables: &mut TableWriter, node_id: u8, starts, supports| {
        let record = member(node_id.into(), node_id, 7, starts, supports);
        assert_eq!(run(tables, Admission::record(vec![record]), 0), Ok(0));
    };
    let raise = |tables: &mut TableWriter, to| {
        assert_eq!(run(tables, Admission::raise_version(ClusterVersion(to)), 0), Ok(0));
        admissions::cluster_version(tables).unwrap().0
    };
    record(&mut tables, 1, 4, 3);
    record(&mut tables, 2, 4, 2);
    assert_eq!(raise(&mut tables, 2), 1, "nothing is known of the learner");
    record(&mut tables, 3, 4, 1);
    assert_eq!(raise(&mut tables, 2), 1, "the learner does not support it");
    record(&mut tables, 3, 5, 2);
    record(&mut tables, 3, 4, 1);
    assert_eq!(raise(&mut tables, 3), 1);
    assert_eq!(raise(&mut tables, 2), 2, "what an earlier start of the learner supported does not count");
    record(&mut tables, 3, 6, 1);
    assert_eq!(raise(&mut tables, 1), 2);
    let sealed = tables.get(Table::Admissions, admissions::VERSION_KEY).unwrap().unwrap();
    admissions::check(admissions::VERSION_KEY, &sealed).unwrap();
}

#[test]
fn a_new_node_that_does_not_support_the_clusters_version_is_not_let_in() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1)], &[]);
    issue(&mut tables, 1, 0, 1).unwrap();
    run(&mut tables, Admission::record(vec![member(1, 1, 7, 1, 2)]), 0).unwrap();
    run(&mut tables, Admission::raise_version(ClusterVersion(2)), 0).unwrap();
    let old = Joiner { supports: ClusterVersion(1), ..joiner(2, 1) };
    let too_old = JoinRefusal::TooOld { version: ClusterVersion(2), supports: ClusterVersion(1) };
    assert_eq!(redeem(&mut tables, 1, 1, old), Err(too_old));
    assert_eq!(redeem(&mut tables, 1, 1, joiner(2, 1)), Ok(2), "the ticket was not used");
}

/// The first byte of each former member's key, and its id.
fn former(tables: &TableWriter) -> Vec<(u8, u64)> {
    let former = admissions::former_members(tables).unwrap();
    former.iter().map(|(key, member)| (key.0[0], member.node_id.0)).collect()
}

#[test]
fn a_removed_members_key_is_kept_until_it_is_a_members_again() {
    let mut tables = TableWriter::default();
    become_members(&mut tables, 1, &[(1, 1), (2, 2), (3, 3)], &[(4, 4)]);
    assert_eq!(former(&tables), []);
    become_members(&mut tables, 2, &[(1, 1), (2, 2)], &[(4, 4)]);
    become_members(&mut tables, 3, &[(1, 1), (2, 2)], &[]);
    assert_eq!(former(&tables), [(3, 3), (4, 4)], "whether it was noted by its directory or not");

    issue(&mut tables, 1, 0, 1).unwrap();
    assert_eq!(redeem(&mut tables, 1, 1, joiner(3, 9)), Ok(5));
    assert_eq!(former(&tables), [(3, 3), (4, 4)], "it may never come");
    become_members(&mut tables, 4, &[(1, 1), (2, 2)], &[(5, 3), (6, 4)]);
    assert_eq!(former(&tables), []);
    become_members(&mut tables, 5, &[(1, 1)], &[(5, 3), (6, 4)]);
    become_members(&mut tables, 6, &[(1, 1)], &[(6, 4)]);
    assert_eq!(former(&tables), [(2, 2), (3, 5)], "under the id that it had last");
    // Another node under the old id is not the old node.
    become_members(&mut tables, 7, &[(1, 1), (2, 9)], &[]);
    assert_eq!(former(&tables), [(2, 2), (3, 5), (4, 6)]);
    for (key, _) in admissions::former_members(&tables).unwrap() {
        let row = admissions::former_key(&key);
        let sealed = tables.get(Table::Admissions, &row).unwrap().unwrap();
        admissions::check(&row, &sealed).unwrap();
    }
}

#[test]
fn a_membership_that_follows_in_the_same_batch_knows_the_one_before() {
    let mut tables = TableWriter::default();
    let mut applier = Applier::begin(&mut tables).unwrap();
    for (index, voters) in [(1, &[(1, 1), (2, 2)][..]), (2, &[(1, 1)])] {
        applier.membership(&stored(index, voters, &[])).unwrap();
    }
    applier.finish();
    assert_eq!(former(&tables), [(2, 2)]);
}

#[test]
fn former_members_are_bounded_and_who_left_first_is_forgotten_first() {
    let mut tables = TableWriter::default();
    let max = FORMER_MEMBERS_MAX_COUNT as u64;
    let key = |number: u64| {
        let mut key = PublicKey([0; 32]);
        // So that the order of the keys is not that in which they left.
        key.0[..8].copy_from_slice(&(u64::MAX - number).to_be_bytes());
        key
    };
    let mut applier = Applier::begin(&mut tables).unwrap();
    for number in 1..=max + 3 {
        let node = NodeInfo { public_key: key(number), ..NodeInfo::default() };
        let nodes = BTreeMap::from([(NodeId(number), node)]);
        let membership = openraft::Membership::new(vec![[NodeId(number)].into()], nodes).unwrap();
        let log_id = log_id::<TypeConfig>(1, NodeId(1), number);
        applier.membership(&StoredMembership::new(Some(log_id), membership)).unwrap();
    }
    applier.finish();
    let kept: Vec<PublicKey> =
        admissions::former_members(&tables).unwrap().into_iter().map(|(key, _)| key).collect();
    assert_eq!(kept, (3..=max + 2).map(key).collect::<Vec<_>>());
}

#[test]
fn tickets_are_bounded_and_forgotten_a_day_after_they_expired() {
    let mut tables = TableWriter::default();
    for number in 0..JOIN_TICKETS_MAX_COUNT {
        let mut hash = hash(0);
        hash.0[..8].copy_from_slice(&(number as u64).to_be_bytes());
        assert_eq!(run(&mut tables, Admission::issue(&hash, HOUR_MS, 1), 0), Ok(0));
    }
    let max = JOIN_TICKETS_MAX_COUNT;
    assert_eq!(issue(&mut tables, 255, 1, 1), Err(JoinRefusal::TooManyTickets { max }));
    let later = HOUR_MS + JOIN_REMEMBERED_MS + 1;
    assert_eq!(issue(&mut tables, 255, later, 1), Ok(0));
    assert_eq!(admissions::tickets(&tables).unwrap().len(), 1);
}
