//! What the voters' configured member lists (`peers` or `initial_cluster`) say about each machine.
//!
//! # Invariants
//! - A voter without a list abstains. One that runs and has not reported prevents every removal.
//! - A member that lists had dropped before this program ran is never recorded as declared, so an upgrade removes nobody.

use aspen_model::{Declaration, Listed, PublicKey};
use aspen_store::mvcc::machine::Machine;
#[cfg(madsim)]
use aspen_store::testing::planted::{self, Bug};

use super::view::{Contact, Seen, View};

impl Seen {
    pub fn list(&self) -> Option<&[Listed]> {
        self.declaration.as_ref()?.list.as_deref()
    }

    pub fn is(&self, listed: &Listed) -> bool {
        listed.public_key == Some(self.key()) || self.machine.entry == Some(listed.entry())
    }

    /// Whether this member is missing from its own list of members.
    pub fn agrees_to_leave(&self) -> bool {
        self.list().is_some_and(|list| !list.iter().any(|listed| self.is(listed)))
    }
}

impl View {
    pub fn declarations(&self) -> impl Iterator<Item = &Declaration> {
        self.voting().filter_map(|voter| voter.declaration.as_ref())
    }

    /// The name of the setting in which the voters list the members, for messages.
    pub fn setting(&self) -> &'static str {
        self.declarations().find_map(Declaration::setting).unwrap_or("peers")
    }

    /// Counts the voters whose lists have an entry that matches `is_it`, and those whose lists have none. The owner of `key` is left
    /// out.
    fn support(&self, key: PublicKey, is_it: impl Fn(&Listed) -> bool) -> (usize, usize) {
        let lists = || self.voting().filter(|voter| voter.key() != key).filter_map(Seen::list);
        let with = lists().filter(|list| list.iter().any(&is_it)).count();
        (with, lists().count() - with)
    }

    pub fn has_all_reports(&self) -> bool {
        self.voting().all(|voter| voter.declaration.is_some() || voter.contact == Contact::Silent)
    }

    /// The entry by which most voters' member lists name this key directly. A host name that has led to the key does not count.
    pub fn declared_key(&self, key: PublicKey) -> Option<&Listed> {
        let is_it = |listed: &Listed| listed.host.is_none() && listed.public_key == Some(key);
        let (with, without) = self.support(key, is_it);
        let listed = self.voting().filter_map(Seen::list).flatten().find(|listed| is_it(listed));
        listed.filter(|_| with > without && self.has_all_reports())
    }

    /// Whether other voters have lists, and none of them has the member.
    pub fn is_unlisted(&self, member: &Seen) -> bool {
        matches!(self.support(member.key(), |listed| member.is(listed)), (0, 1..))
    }

    /// Whether a member was declared, and all other reachable voters, who are a majority, have dropped it.
    pub fn is_dropped(&self, member: &Seen) -> bool {
        let (_, without) = self.support(member.key(), |listed| member.is(listed));
        let itself = usize::from(self.votes(member) && member.agrees_to_leave());
        #[cfg(madsim)]
        if planted::has(Bug::UndeclaredMemberDropped) && self.is_unlisted(member)
            || planted::has(Bug::OneListRemoves) && member.machine.entry.is_some() && without > 0
        {
            return true;
        }
        member.machine.entry.is_some()
            && self.is_unlisted(member)
            && self.has_all_reports()
            && without + itself > self.voters.len() / 2
    }

    /// The largest number of voters that any voter's configured member list names. The lists of dropped voters are ignored. A voter
    /// that is recorded as declared counts itself, even if its own list omits it.
    pub fn declared_count(&self) -> Option<usize> {
        let staying = self.voting().filter(|voter| !self.is_dropped(voter));
        let itself = |voter: &Seen| usize::from(voter.machine.entry.is_some() && voter.agrees_to_leave());
        let to_vote = |list: &[Listed]| list.iter().filter(|listed| !self.names_a_learner(listed)).count();
        staying.filter_map(|voter| Some(to_vote(voter.list()?) + itself(voter))).max()
    }

    /// Whether an entry stands for a permanent learner. A machine that has not joined, or joins again, may yet want a vote.
    fn names_a_learner(&self, listed: &Listed) -> bool {
        let mut members = self.members.values().filter(|member| member.is(listed)).peekable();
        members.peek().is_some() && members.all(|member| self.is_permanent_learner(member))
    }

    /// Whether a member is meant to stay a learner, unlike a voter that is being removed or heals, or a successor that awaits its vote.
    fn is_permanent_learner(&self, member: &Seen) -> bool {
        let is_changing =
            self.departures.iter().any(|(old, new)| *old == member.id || *new == Some(member.id));
        let declines_vote = member.admitted.is_some_and(|admitted| !admitted.wants_vote);
        declines_vote && !self.votes(member) && !is_changing && !member.machine.is_released
    }

    /// Updates each member's machine record from what the members' settings declare, and returns the records that have changed.
    pub fn update_machines(&mut self) -> Vec<(PublicKey, Machine)> {
        let current = self.members.values().map(|member| (member, self.current_machine(member)));
        let changed = current.filter(|(member, machine)| member.machine != *machine);
        let changed: Vec<_> = changed.map(|(member, machine)| (member.key(), machine)).collect();
        for (_, machine) in &changed {
            self.members.entry(machine.node_id).and_modify(|member| member.machine = machine.clone());
        }
        changed
    }

    fn current_machine(&self, member: &Seen) -> Machine {
        let mut machine = member.machine.clone();
        if machine.node_id != member.id {
            // A key with a new node ID keeps its recorded list entry only if its machine had asked for that ID in order to heal.
            let entry = machine.entry.filter(|_| machine.returns_to_vote.is_some());
            machine =
                Machine { node_id: member.id, entry, is_released: false, returns_to_vote: None, ..machine };
        }
        if self.admitted_by_list.contains(&member.id) {
            machine.entry.get_or_insert_with(|| member.key().to_string());
        }
        // The member's own list is searched first, because the others map its host name to the previous key until that is removed.
        let listed =
            member.declaration.iter().chain(self.declarations()).find_map(|it| it.listing(member.key()));
        match &member.declaration {
            // A dropped member no longer finds its name in its list, so the recorded name stays.
            Some(_) if self.is_dropped(member) && !machine.name.is_empty() => {}
            Some(declaration) => machine.name.clone_from(&declaration.name),
            None if machine.name.is_empty() => {
                machine.name = listed.and_then(|it| it.name.clone()).unwrap_or_default();
            }
            None => {}
        }
        if let Some(entry) = listed.map(Listed::entry) {
            let (with, without) = self.support(member.key(), |listed| listed.entry() == entry);
            let is_new = member.admitted.is_some_and(|admitted| admitted.wants_vote || admitted.starts <= 1);
            if with > without && self.has_all_reports()
                || is_new && (with > 0 || self.votes(member) && without == 0)
            {
                machine.entry = Some(entry);
            }
        }
        machine
    }
}
