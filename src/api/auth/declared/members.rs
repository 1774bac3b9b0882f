//! Stores the other members' latest reports about the users that their settings declare.
//!
//! This node must not replace a password that another member declares, even while that member is down. So the
//! reports are kept in a file, where they survive a restart of this node.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use aspen_access::declared::revocations::{self, Answers};
use aspen_model::status::MemberView;
use aspen_model::{NodeId, UsersReport};
use aspen_store::files::disk::{RealDisk, replace_file};
use aspen_store::mvcc::declared::Item;
use aspen_store::runtime;
use serde::{Deserialize, Serialize};

use super::guard::Guarded;

const FILE_NAME: &str = "declared-users.json";

/// What this node knows of another member's declared users, and whether that member answers.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Other {
    /// Whether the member answered the last poll.
    pub(super) answers: bool,
    /// The member's last report, or `None` if it declares no users or roles. A member that has never answered
    /// gets an empty report.
    pub(super) report: Option<UsersReport>,
}

pub(super) type Others = BTreeMap<NodeId, Other>;

pub(super) struct Members {
    path: PathBuf,
    pub(super) others: Others,
    /// The answers of all members to the last poll. They are not saved, because a revocation needs new ones.
    pub(super) answers: Answers,
}

impl Members {
    pub(super) async fn load(data_dir: PathBuf) -> Self {
        let path = data_dir.join(FILE_NAME);
        let from = path.clone();
        let others =
            runtime::blocking(move || serde_json::from_slice::<Others>(&fs::read(from).ok()?).ok()).await;
        Self { path, others: others.ok().flatten().unwrap_or_default(), answers: Answers::new() }
    }

    /// Whether another member declares `item`, and has answered the last poll.
    pub(super) fn declare(&self, item: &Item) -> bool {
        let digest = Guarded::Item(item).digest();
        let running = self.others.values().filter(|other| other.answers);
        running.filter_map(|other| other.report.as_ref()).any(|report| report.entries.contains(&digest))
    }

    /// Updates the stored reports of the other members from `views`, the result of polling all members. If
    /// anything has changed, saves the reports to disk and returns true.
    pub(super) async fn note(&mut self, own: NodeId, views: Vec<MemberView>) -> bool {
        let before = std::mem::replace(&mut self.answers, revocations::answers(&views));
        let other = |view: MemberView| {
            let answer = view.report.map(|report| report.vitals.declaration?.users);
            (view.node_id, updated(self.others.get(&view.node_id), answer))
        };
        let others: Others = views.into_iter().filter(|view| view.node_id != own).map(other).collect();
        self.replace(others).await || before != self.answers
    }

    /// Drops all reports. Called when this node declares no users or roles: it then stops polling the other
    /// members, so their reports would become outdated.
    pub(super) async fn forget(&mut self) {
        self.replace(Others::new()).await;
    }

    async fn replace(&mut self, others: Others) -> bool {
        if others == self.others {
            return false;
        }
        self.others.clone_from(&others);
        let path = self.path.clone();
        if let Err(error) = runtime::blocking(move || save(&path, &others)).await.and_then(|saved| saved) {
            tracing::debug!("cannot write {FILE_NAME}: {error}");
        }
        true
    }
}

fn updated(before: Option<&Other>, answer: Option<Option<UsersReport>>) -> Other {
    let answers = answer.is_some();
    let last = before.map(|before| before.report.clone());
    let report = match answer {
        None => last.unwrap_or_else(|| Some(UsersReport::default())),
        // The member has just started, and has not read the cluster's users yet. Keep its earlier report
        // until it has.
        Some(Some(UsersReport { auth_revision: None, .. })) => {
            Some(UsersReport { auth_revision: None, ..last.flatten().unwrap_or_default() })
        }
        Some(report) => report,
    };
    Other { answers, report }
}

fn save(path: &Path, others: &Others) -> io::Result<()> {
    replace_file(&RealDisk, path, &serde_json::to_vec(others)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_holds_its_passwords_while_it_is_down_or_starts() {
        let report = UsersReport { auth_revision: Some(1), held: [7].into(), ..UsersReport::default() };
        let down = updated(Some(&updated(None, Some(Some(report)))), None);
        let starting = updated(Some(&down), Some(Some(UsersReport::default())));
        assert!(starting.report.as_ref().unwrap().held.contains(&7));
        let without_users = updated(Some(&starting), Some(None));
        assert_eq!(updated(Some(&without_users), None).report, None);
    }
}
