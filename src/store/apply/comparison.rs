//! Evaluates a transaction's comparisons, which decide which of its operations run.
//!
//! As in etcd, all comparisons see the state before the write, including those of nested transactions.

use std::cmp::Ordering;

use aspen_model::compare::{CompareResult, CompareTarget, TargetUnion};
use aspen_model::request_op::Request as OneOf;
use aspen_model::{Compare, KvError, TxnRequest};

use super::Failure;
use super::budget::Budget;
use crate::mvcc::encoding::KeyMeta;
use crate::mvcc::read;
use crate::mvcc::tables::Tables;

/// Evaluates the comparisons of a read-only transaction. Returns one flag for `txn` and one for each nested
/// transaction that is reached, which is true if its `success` branch runs. The comparisons have the same
/// limits as those of a write.
pub(crate) fn choose_branches(
    tables: &Tables,
    txn: &TxnRequest,
    is_wanted: &dyn Fn() -> bool,
) -> Result<Vec<bool>, Failure> {
    let mut budget = Budget::SECOND_VERSION;
    let mut choices = Vec::new();
    choose(tables, txn, &mut budget, &mut choices, is_wanted)?;
    Ok(choices)
}

/// Appends to `choices` whether the `success` branch runs: first for `txn`, and then for each transaction
/// nested in the chosen branch.
pub(super) fn choose(
    tables: &Tables,
    txn: &TxnRequest,
    budget: &mut Budget,
    choices: &mut Vec<bool>,
    is_wanted: &dyn Fn() -> bool,
) -> Result<(), Failure> {
    let mut succeeded = true;
    for compare in &txn.compare {
        if !holds(tables, compare, budget, is_wanted)? {
            succeeded = false;
            break;
        }
    }
    choices.push(succeeded);
    for op in if succeeded { &txn.success } else { &txn.failure } {
        if let Some(OneOf::RequestTxn(txn)) = &op.request {
            choose(tables, txn, budget, choices, is_wanted)?;
        }
    }
    Ok(())
}

/// Whether a comparison holds for each key of its range. A range without keys counts as one key that does not
/// exist.
fn holds(
    tables: &Tables,
    compare: &Compare,
    budget: &mut Budget,
    is_wanted: &dyn Fn() -> bool,
) -> Result<bool, Failure> {
    let mut is_any_there = false;
    let mut holds = true;
    read::visit_live(tables, &compare.range(), |key, live| {
        if !is_wanted() {
            return Err(KvError::Storage { reason: "the request was cancelled".to_owned() }.into());
        }
        budget.scan(key.len())?;
        is_any_there = true;
        holds = holds_for(tables, compare, Some((key, live)), budget)?;
        Ok::<_, Failure>(holds)
    })?;
    if is_any_there { Ok(holds) } else { holds_for(tables, compare, None, budget) }
}

/// Whether a comparison holds for one key. For a missing key (`found` is `None`), the version, revisions and
/// lease count as 0, and every comparison of the value is false.
fn holds_for(
    tables: &Tables,
    compare: &Compare,
    found: Option<(&[u8], KeyMeta)>,
    budget: &mut Budget,
) -> Result<bool, Failure> {
    let operand = compare.target_union.as_ref();
    let number = |of: fn(&KeyMeta) -> u64| found.map_or(0, |(_, live)| of(&live).cast_signed());
    let ordering = match compare.target() {
        CompareTarget::Value => {
            let Some((key, live)) = found else { return Ok(false) };
            let value = read::value(tables, key, &live)?;
            budget.scan(value.len())?;
            let operand = match operand {
                Some(TargetUnion::Value(operand)) => &**operand,
                _ => &[],
            };
            (*value).cmp(operand)
        }
        CompareTarget::Version => {
            number(|live| live.version).cmp(&if let Some(TargetUnion::Version(n)) = operand { *n } else { 0 })
        }
        CompareTarget::Create => {
            number(|live| live.create_revision.0)
                .cmp(&if let Some(TargetUnion::CreateRevision(n)) = operand { *n } else { 0 })
        }
        CompareTarget::Mod => {
            number(|live| live.changed.revision.0).cmp(&if let Some(TargetUnion::ModRevision(n)) = operand {
                *n
            } else {
                0
            })
        }
        CompareTarget::Lease => {
            number(|live| live.lease).cmp(&if let Some(TargetUnion::Lease(n)) = operand { *n } else { 0 })
        }
    };
    Ok(match compare.result() {
        CompareResult::Equal => ordering == Ordering::Equal,
        CompareResult::NotEqual => ordering != Ordering::Equal,
        CompareResult::Greater => ordering == Ordering::Greater,
        CompareResult::Less => ordering == Ordering::Less,
    })
}
