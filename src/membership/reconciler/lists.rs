//! Evaluates the member lists in the voters' settings (`peers` or `initial_cluster`), to decide which
//! machines should be members.
//!
//! # Invariants
//!
//! - A voter without a list counts neither for nor against a machine. The lists remove no member while a
//!   running voter has not reported its settings.
//! - The lists remove a member only if the cluster has recorded that it was once listed. A member that was
//!   taken off the lists before the cluster kept such records has none, so an upgrade removes no member.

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

    /// Whether this member's own settings have a member list that omits it. That counts as its consent to
    /// being removed.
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

    /// Returns two counts: the voters whose member list has an entry that matches `is_it`, and the voters
    /// whose list has no such entry. Voters without a list are not counted, nor is the voter with `key`.
    fn support(&self, key: PublicKey, is_it: impl Fn(&Listed) -> bool) -> (usize, usize) {
        let lists = || self.voting().filter(|voter| voter.key() != key).filter_map(Seen::list);
        let with = lists().filter(|list| list.iter().any(&is_it)).count();
        (with, lists().count() - with)
    }

    pub fn has_all_reports(&self) -> bool {
        self.voting().all(|voter| voter.declaration.is_some() || voter.contact == Contact::Silent)
    }

    /// Returns the member list entry for `key`, if more voters' lists name that key than omit it. The entry
    /// must name the key directly; a host name that leads to the key does not count. Returns `None` while a
    /// responsive voter has not reported its list.
    pub fn declared_key(&self, key: PublicKey) -> Option<&Listed> {
        let is_it = |listed: &Listed| listed.host.is_none() && listed.public_key == Some(key);
        let (with, without) = self.support(key, is_it);
        let listed = self.voting().filter_map(Seen::list).flatten().find(|listed| is_it(listed));
        listed.filter(|_| with > without && self.has_all_reports())
    }

    /// Whether this member is missing from the member lists of all other voters. Only voters that have a list
    /// count. Returns false if no other voter has one.
    pub fn is_unlisted(&self, member: &Seen) -> bool {
        matches!(self.support(member.key(), |listed| member.is(listed)), (0, 1..))
    }

    /// Whether the operator has taken this member off the configured member lists. It must have been listed
    /// once, and no other reachable voter may still list it. The voters whose lists omit it must be a
    /// majority, and the member itself may count among them.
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

    /// Returns how many voters the cluster is configured to have, or `None` if no voter has a member list.
    /// This is the length of the longest member list, without the members that are meant to stay learners.
    ///
    /// A voter's list is ignored if that voter has been taken off the others' lists. If a voter was once
    /// listed and now omits itself from its own list, that list counts as one longer.
    pub fn declared_count(&self) -> Option<usize> {
        let staying = self.voting().filter(|voter| !self.is_dropped(voter));
        let itself = |voter: &Seen| usize::from(voter.machine.entry.is_some() && voter.agrees_to_leave());
        let to_vote = |list: &[Listed]| list.iter().filter(|listed| !self.names_a_learner(listed)).count();
        staying.filter_map(|voter| Some(to_vote(voter.list()?) + itself(voter))).max()
    }

    /// Whether a member list entry names a member that is meant to stay a learner. False if the entry's
    /// machine has not joined yet or is joining again, because it may still ask to become a voter.
    fn names_a_learner(&self, listed: &Listed) -> bool {
        let mut members = self.members.values().filter(|member| member.is(listed)).peekable();
        members.peek().is_some() && members.all(|member| self.is_permanent_learner(member))
    }

    /// Whether a member is meant to stay a learner. False for a former voter that is being removed or is
    /// getting a new ID. Also false for a learner that is about to replace a voter.
    fn is_permanent_learner(&self, member: &Seen) -> bool {
        let is_changing =
            self.departures.iter().any(|(old, new)| *old == member.id || *new == Some(member.id));
        let declines_vote = member.admitted.is_some_and(|admitted| !admitted.wants_vote);
        declines_vote && !self.votes(member) && !is_changing && !member.machine.is_released
    }

    /// Updates each member's `Machine` record, such as its name and its member list entry, from the settings
    /// that the members have reported. Returns the records that have changed.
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
            // The key has a new node ID. Its recorded member list entry is kept only if the machine itself
            // asked to replace its old ID (healing), for example after losing its data.
            let entry = machine.entry.filter(|_| machine.returns_to_vote.is_some());
            machine =
                Machine { node_id: member.id, entry, is_released: false, returns_to_vote: None, ..machine };
        }
        if self.admitted_by_list.contains(&member.id) {
            machine.entry.get_or_insert_with(|| member.key().to_string());
        }
        // The member's own list is searched first, because the other members' lists may be outdated. They map
        // its host name to the machine's previous key until that key is removed.
        let listed =
            member.declaration.iter().chain(self.declarations()).find_map(|it| it.listing(member.key()));
        match &member.declaration {
            // A member that was dropped from the lists no longer finds its name in its own list, so its
            // recorded name is kept.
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
