//! Handles a machine that cannot start on its data directory. The machine either rebuilds its corrupt state
//! file, or asks for a new node ID without opening its storage.

use aspen_model::Peer;
use aspen_store::state::store::STATE_FILE;

use super::applicant::{Request, Stopped};
use super::{Action, Context, Directory, Event, Examination, Failure, Level, Settings, Ticket};
use crate::application::{Cause, Held};

/// Limits automatic repairs. Each repair leaves the corrupt state file in the data directory. Once there are
/// this many such files, the node stops repairing by itself.
pub(super) const REPAIRS_MAX_COUNT: usize = 3;

/// Whether this member's key pair was replaced, so that it may ask for a new node ID. All of these must hold:
///
/// - The public key differs from the one in the data directory.
/// - The setting `peers` declares the new key as a member's.
/// - The setting `healing` is on.
/// - The cluster has other members.
pub fn has_new_key(settings: &Settings, directory: &Directory) -> bool {
    directory.key != settings.key
        && settings.heals
        && settings.declares_members
        && settings.peers.iter().any(|peer| peer.info.public_key == settings.key)
        && directory.has_other_members()
}

/// The startup phase before the data directory is opened. After a failed start or a change of key, it checks
/// the directory, and then repairs it or asks for a new node ID.
pub(super) struct Repair {
    directory: Option<Directory>,
    ticket: Option<Ticket>,
    has_failed: bool,
    found: Examination,
    stopped: Option<Stopped>,
}

impl Repair {
    pub fn begin(
        cx: &mut Context,
        directory: Option<Directory>,
        ticket: Option<Ticket>,
        has_failed: bool,
    ) -> Self {
        let repair = Self { directory, ticket, has_failed, found: Examination::default(), stopped: None };
        if has_failed || repair.is_rekeyed(cx) {
            cx.actions.extend([Action::Show("checking its data directory".to_owned()), Action::Examine]);
        } else {
            cx.act(Action::Open);
        }
        repair
    }

    pub fn step(&mut self, cx: &mut Context, event: Event) {
        if let Some(stopped) = &mut self.stopped {
            return stopped.step(cx, event);
        }
        match event {
            Event::Examined(found) => {
                self.found = found;
                self.repair(cx);
            }
            Event::Repaired(true) => cx.act(Action::Open),
            Event::Repaired(false) => self.apply(cx),
            _ => {}
        }
    }

    fn is_rekeyed(&self, cx: &Context) -> bool {
        self.directory.as_ref().is_some_and(|directory| has_new_key(&cx.settings, directory))
    }

    fn repair(&mut self, cx: &mut Context) {
        if !self.has_failed {
            return self.apply(cx);
        }
        let Examination { corruption: Some(corruption), is_lossless, repairs_count, .. } = self.found.clone()
        else {
            return cx.act(Action::Fail(Failure::Unhealed));
        };
        cx.log(Level::Error, corruption);
        if is_lossless && repairs_count < REPAIRS_MAX_COUNT {
            return cx.act(Action::Repair);
        }
        if is_lossless {
            cx.log(Level::Error, format!(
                "the state was repaired {repairs_count} times before, so it is not repaired again. Check the disk, and delete the files {STATE_FILE}.damaged-*"
            ));
        }
        self.apply(cx);
    }

    fn apply(&mut self, cx: &mut Context) {
        let directory = self.directory.as_ref();
        if !directory.map_or_else(|| self.may_have_other_members(&cx.settings), Directory::has_other_members)
        {
            return cx.act(Action::Fail(Failure::Unhealed));
        }
        let cause = if self.is_rekeyed(cx) { Cause::NewKey } else { Cause::Corrupt };
        let owner = directory.and_then(|it| Some((it.node_id?, it.incarnation)));
        let held = Held { owner, committed: self.found.committed };
        let request = Request {
            application: Stopped::application(cx, cause, held),
            own: directory.and_then(|it| it.cluster_id),
            excluded_from: directory.and_then(Directory::diverged_from),
            host: directory.and_then(Directory::host),
            peers: directory.map_or(&self.found.members, |it| &it.peers).clone(),
        };
        self.stopped = Some(Stopped::begin(cx, request, self.ticket.take()));
    }

    /// Whether this node may belong to a cluster with other members. Decides from the members that are
    /// recorded in the data directory's files. If the files record none, decides from the join ticket and the
    /// settings.
    fn may_have_other_members(&self, settings: &Settings) -> bool {
        let is_own = |peer: &Peer| peer.info.public_key == settings.key;
        match &self.found.members[..] {
            [] => self.ticket.is_some() || settings.names.len() > 1 || !settings.peers.iter().all(is_own),
            members => members.len() > 1 && members.iter().any(is_own),
        }
    }
}
