//! What the voters' configured member lists (`peers` or `initial_cluster`) say about each machine.
//!
//! # Invariants
//! - A voter without a list abstains. A running voter that has not reported its settings prevents every removal.
//! - A member that the lists had already dropped before the upgrade to this version is never recorded as declared. So an upgrade
//!   removes no member.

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

    /// Returns the list entry for `key`, if most voters' member lists name that key directly. An entry with a host name that has
    /// led to the key does not count.
    pub fn declared_key(&self, key: PublicKey) -> Option<&Listed> {
        let is_it = |listed: &Listed| listed.host.is_none() && listed.public_key == Some(key);
        let (with, without) = self.support(key, is_it);
        let listed = self.voting().filter_map(Seen::list).flatten().find(|listed| is_it(listed));
        listed.filter(|_| with > without && self.has_all_reports())
    }

    /// Whether the member is missing from the member lists of all other voters, of which at least one has a list.
    pub fn is_unlisted(&self, member: &Seen) -> bool {
        matches!(self.support(member.key(), |listed| member.is(listed)), (0, 1..))
    }

    /// Whether the member was once in the configured member lists, and all other reachable voters have taken it off theirs. The
    /// voters that have done so, which may include the member itself, must be a majority.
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

    /// The largest number of voters that any voter's configured member list names. The lists of voters that the others have
    /// dropped are ignored. A voter that was once listed is added to the count of its own list, if that list omits it.
    pub fn declared_count(&self) -> Option<usize> {
        let staying = self.voting().filter(|voter| !self.is_dropped(voter));
        let itself = |voter: &Seen| usize::from(voter.machine.entry.is_some() && voter.agrees_to_leave());
        let to_vote = |list: &[Listed]| list.iter().filter(|listed| !self.names_a_learner(listed)).count();
        staying.filter_map(|voter| Some(to_vote(voter.list()?) + itself(voter))).max()
    }

    /// Whether a list entry names a permanent learner. False if its machine has not joined or is joining again, because it may
    /// yet want a vote.
    fn names_a_learner(&self, listed: &Listed) -> bool {
        let mut members = self.members.values().filter(|member| member.is(listed)).peekable();
        members.peek().is_some() && members.all(|member| self.is_permanent_learner(member))
    }

    /// Whether a member is meant to stay a learner. False for a voter that is being removed or is getting a new ID, and for a
    /// replacement that awaits its vote.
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
        // The member's own list is searched first. The other members map its host name to the machine's previous key until that
        // key is removed.
        let listed =
            member.declaration.iter().chain(self.declarations()).find_map(|it| it.listing(member.key()));
        match &member.declaration {
            // A member that was dropped from the lists no longer finds its name in its own list, so its recorded name is kept.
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
