//! Drives the state machine of [`aspen_membership::entry`] on a simulated machine, as `src/node/entry.rs`
//! does on a real one.
//!
//! It must never decide anything. It may end its process before any action that others can notice.

mod calls;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use anyhow::{Context, bail};
use aspen_membership::entry::{Action, Entry, Event, Examination, Record, Secret, Ticket};
use aspen_model::{Founders, SecretHash};
use aspen_raft::guard::Guard;
use aspen_service::members::{applicant, facts, markers, stored_admission};
use aspen_store::files::disk::{Disk, METADATA_FILE};
use aspen_store::integrity::log_lineage::{LogLineage, Position};
use aspen_store::metadata::roster::Roster;
use aspen_store::metadata::{Metadata, MetadataError};
use aspen_store::state::store;
use aspen_store::wal::{DiskLog, LOG_DIR};
use futures::stream::{FuturesUnordered, StreamExt};
use madsim::rand::random;
use openraft::storage::RaftStateMachine;

use super::past::Corruption;
use super::{DATA_DIR, Host, Machine};
use crate::network::{Handlers, Station};
use crate::world::lock;

/// A ticket with its secret. The hash stands for the secret itself.
pub(super) type JoinTicket = Ticket<SecretHash>;

/// See the module.
pub(super) struct Driver {
    machine: Arc<Machine>,
    host: Arc<Host>,
    disk: Arc<dyn Disk>,
    /// The node, once it runs.
    node: Option<(Arc<Station>, Handlers)>,
    secrets: Mutex<BTreeMap<Secret, SecretHash>>,
    /// The last committed entry that the examination has found.
    examined: Mutex<Option<Position>>,
    /// The incarnation of the next data directory.
    fresh: u64,
}

impl Driver {
    pub fn new(machine: Arc<Machine>, host: Arc<Host>, disk: Arc<dyn Disk>) -> Self {
        let secrets = Mutex::new([(Secret::Own, SecretHash(random()))].into());
        Self { machine, host, disk, node: None, secrets, examined: Mutex::default(), fresh: random() }
    }

    /// Takes a new process up to the start of Raft. Returns the ticket with which its node asks to be added.
    pub async fn boot(self) -> anyhow::Result<Option<JoinTicket>> {
        if stored_admission::is_stored(&*self.disk, dir()) {
            self.machine.forget_directory();
            let own_cluster = || self.stored_metadata().ok()??.cluster_id();
            stored_admission::carry_out(&self.disk, dir(), self.host.key, own_cluster, |it| encode(&it))?;
        }
        let (corruption, given) =
            (lock(&self.machine.state).corruption, self.host.config.borrow().ticket.clone());
        let is_readable = corruption.is_none_or(|it| it != Corruption::Metadata);
        let directory = self.stored_metadata()?.filter(|_| is_readable).as_ref().map(facts::directory);
        let ticket = self.conceal(Secret::Given, given);
        self.run(Event::Booted { directory, ticket: ticket.clone(), has_failed: corruption.is_some() })
            .await?;

        let (directory, stored) = match self.stored_metadata()? {
            Some(metadata) => (
                Some(facts::directory(&metadata)),
                metadata.roster().ticket.filter(|_| metadata.id_was_assigned()),
            ),
            None => (None, None),
        };
        let stored = self.conceal(Secret::Stored, stored.map(|it| serde_json::from_str(&it)).transpose()?);
        self.run(Event::Opened { directory, stored, given: ticket }).await
    }

    /// Keeps a running node a member.
    pub async fn keep_member(
        mut self,
        station: Arc<Station>,
        (ticket, founders): (Option<JoinTicket>, Option<Founders>),
    ) -> anyhow::Result<()> {
        self.node = station.handlers().map(|handlers| (station, handlers));
        let ticket = self.conceal(Secret::Given, ticket);
        self.run(Event::Started { ticket, founders }).await.map(drop)
    }

    async fn run(&self, mut event: Event) -> anyhow::Result<Option<JoinTicket>> {
        let (mut entry, began) = (Entry::new(self.host.settings(), self.fresh), Instant::now());
        let (mut calls, mut reloads) = (FuturesUnordered::new(), self.host.config.subscribe());
        'events: loop {
            let actions = entry.step(began.elapsed(), event);
            match &self.node {
                Some((_, node)) => node.service.replica.show_entry_state(entry.state()),
                None => self.machine.site.network.answer_with(self.machine.address, entry.affiliation()),
            }
            for action in actions {
                if is_noticeable(&action) {
                    self.machine.may_crash().await;
                }
                match action {
                    Action::Open => return Ok(None),
                    Action::Start(ticket) => return Ok(ticket.map(|ticket| self.reveal(ticket))),
                    Action::Restart => self.machine.restart().await,
                    Action::Fail(failure) => return Err(failure.into()),
                    Action::Store(record) => match (self.store(record.clone()).await, &self.node) {
                        (Err(error), Some(_)) => {
                            event = Event::NotStored(record, error.to_string());
                            continue 'events;
                        }
                        (stored, _) => stored?,
                    },
                    Action::RenewSecret => self.keep(Secret::Own, SecretHash(random())),
                    Action::Log(_, sentence) => self.machine.tell(entry.state().label(&sentence)),
                    Action::Show(_) => {}
                    Action::Note(decision) => applicant::note(&self.running().service.replica, &decision),
                    Action::Report(code, findings) => {
                        self.running().service.replica.findings.set(code, findings);
                    }
                    call => calls.push(Box::pin(self.call(call))),
                }
            }
            event = tokio::select! {
                biased;
                answer = calls.next() => answer.context("the state machine waits for nothing")??,
                Ok(()) = reloads.changed() => self.reload().await,
            };
        }
    }

    /// A node that does not run yet reads new settings only when it starts again.
    async fn reload(&self) -> Event {
        match &self.node {
            Some((station, Handlers { metadata, service, .. })) => {
                let replaced = station.book.change(|known| self.host.apply_list(known, metadata));
                self.machine.site.network.cut_off(station.address, &replaced);
                self.host.declare(metadata, &service.replica);
            }
            None => self.machine.restart().await,
        }
        Event::Reloaded(self.host.settings())
    }

    async fn store(&self, record: Record) -> anyhow::Result<()> {
        let disk = &*self.disk;
        match (record, self.node.as_ref().map(|(_, node)| node)) {
            (Record::Marker(marker, cluster_id), _) => markers::write(disk, dir(), marker, cluster_id)?,
            (Record::NoMarkers, _) => markers::remove(disk, dir())?,
            (Record::NotDiverged, Some(_)) => self.guard().end_divergence().await?,
            (Record::Copy, Some(_)) => self.guard().note_copy().await,
            (Record::Admission(admission), _) => {
                let secret = self.secret(admission.ticket.secret);
                stored_admission::store(disk, dir(), &admission.with_secret(secret))?;
            }
            (Record::Id(node_id, cluster_id, members), None) => {
                drop(self.open_log()?);
                self.open_metadata()?.name(node_id, cluster_id, &members)?;
            }
            (Record::InitialMember(node_id, roster), None) => {
                self.open_metadata()?.name_initial_member(node_id, &roster)?;
            }
            (Record::Ticket(name, ticket), None) => {
                let (keys, ticket) = ([(name, self.host.key)].into(), Some(encode(&self.reveal(ticket))));
                self.open_metadata()?
                    .change_roster(|it| *it = Roster { keys, ticket, ..Roster::default() })?;
            }
            (Record::Agreement(founding), Some(node)) => node.metadata.agree_to(&founding)?,
            (Record::Roster(roster), Some(node)) => node.metadata.change_roster(|stored| *stored = roster)?,
            (Record::Peers(admission), Some(node)) => {
                let mut members = admission.ticket.members.into_iter();
                node.book.change(|known| members.try_for_each(|member| known.declare(member)))?;
            }
            (Record::Names(leads), Some(node)) => {
                node.tickets().record(&self.host.settings(), leads).await?;
                self.host.declare(&node.metadata, &node.service.replica);
            }
            (record, _) => bail!("{record:?} is not stored in this phase"),
        }
        Ok(())
    }

    /// The simulated disk has no flipped bits. The examination reads the intact files, and leaves out the one
    /// that counts as corrupt.
    async fn examine(&self) -> anyhow::Result<Examination> {
        let corruption = lock(&self.machine.state).corruption;
        let metadata = self.stored_metadata()?.context("only a data directory is examined")?;
        let position = match corruption {
            Some(Corruption::Claims(committed)) => Some(committed.into()),
            _ => self.last_committed(corruption).await?,
        };
        *lock(&self.examined) = position;
        let committed = position.map(|position| position.log_id);
        let members =
            metadata.peers().into_iter().chain([self.machine.peer_as(metadata.node_id())]).collect();
        let corruption = corruption.map(|it| format!("its data is corrupt: {it:?}"));
        Ok(Examination { corruption, members, committed, ..Examination::default() })
    }

    /// What the intact files show to be committed. Only the state has a running hash.
    async fn last_committed(&self, corruption: Option<Corruption>) -> anyhow::Result<Option<Position>> {
        let (log, watermarks) = (self.open_log()?, Arc::default());
        let mut state = store::open_on(self.disk.clone(), dir(), self.machine.storage_options(), watermarks)?;
        let (history, (applied, _)) =
            (LogLineage::new(log.reader(), state.reader()), state.applied_state().await?);
        let committed =
            if corruption == Some(Corruption::Log) { applied } else { history.committed(applied) };
        Ok(match committed {
            Some(committed) if corruption != Some(Corruption::State) => {
                Some(history.position(committed).await?)
            }
            _ => committed.map(Position::from),
        })
    }

    /// The metadata, whichever key it belongs to.
    fn stored_metadata(&self) -> anyhow::Result<Option<Metadata>> {
        if !self.disk.exists(&dir().join(METADATA_FILE))? {
            return Ok(None);
        }
        Ok(Some(match self.open_metadata() {
            Err(MetadataError::OtherKey { stored, .. }) => {
                Metadata::open_unnamed(&*self.disk, dir(), stored)?
            }
            opened => opened?,
        }))
    }

    fn open_metadata(&self) -> Result<Metadata, MetadataError> {
        Metadata::open_unnamed(&*self.disk, dir(), self.host.key)
    }

    fn open_log(&self) -> anyhow::Result<DiskLog> {
        Ok(DiskLog::open_on(self.disk.clone(), &dir().join(LOG_DIR), Arc::default())?)
    }

    fn station(&self) -> &Station {
        &self.node.as_ref().expect("this action comes only after the start").0
    }

    fn guard(&self) -> &Guard {
        self.station().guard().expect("a host always has a guard")
    }

    fn running(&self) -> &Handlers {
        &self.node.as_ref().expect("this action comes only after the start").1
    }

    fn keep(&self, name: Secret, secret: SecretHash) {
        lock(&self.secrets).insert(name, secret);
    }

    fn secret(&self, name: Secret) -> SecretHash {
        lock(&self.secrets)[&name]
    }

    fn conceal(&self, name: Secret, ticket: Option<JoinTicket>) -> Option<Ticket> {
        let Ticket { cluster_id, members, secret } = ticket?;
        lock(&self.secrets).insert(name, secret);
        Some(Ticket { cluster_id, members, secret: name })
    }

    fn reveal(&self, Ticket { cluster_id, members, secret }: Ticket) -> JoinTicket {
        Ticket { cluster_id, members, secret: self.secret(secret) }
    }
}

/// Whether a crash before an action can leave a step half done. Each action that follows a write or a call is
/// one of these.
fn is_noticeable(action: &Action) -> bool {
    match action {
        Action::Store(record) => *record != Record::NoMarkers,
        Action::Start(_) | Action::Restart | Action::Propose(..) | Action::Bootstrap(_) => true,
        Action::Join(_) | Action::Apply { .. } | Action::AskForTicket { .. } => true,
        _ => false,
    }
}

fn dir() -> &'static Path {
    Path::new(DATA_DIR)
}

fn encode(ticket: &JoinTicket) -> String {
    serde_json::to_string(ticket).expect("a ticket is JSON")
}
