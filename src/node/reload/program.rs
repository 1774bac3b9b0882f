//! Carries the reloads of a program to the node that it embeds, and their outcomes back. It outlives each
//! start of the node, so that a node which heals keeps the settings that it has accepted.
//!
//! # Invariants
//!
//! - The node has one offer at a time, which stays until the node answers it, even if the caller has gone or
//!   the node starts again. So an outcome always belongs to the settings that were read.
//! - No start uses settings that were refused.

use std::sync::{Arc, Mutex};

use aspen_store::mutex::lock;
use tokio::sync::{Notify, OwnedMutexGuard, oneshot};

use super::SettingsSource;
use crate::config::Loaded;

/// The names of the settings that still need a restart, or the reason for a refusal.
type Outcome = Result<Vec<&'static str>, String>;

/// The settings of an embedded node, across its reloads and starts.
pub struct ProgramReloads {
    state: Mutex<State>,
    asked: Arc<Notify>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

struct State {
    accepted: Loaded,
    offer: Option<Offer>,
}

struct Offer {
    settings: Loaded,
    reply: oneshot::Sender<Outcome>,
    _turn: OwnedMutexGuard<()>,
}

impl ProgramReloads {
    /// Begins with the settings of the first start.
    pub fn new(accepted: Loaded) -> Arc<Self> {
        let state = Mutex::new(State { accepted, offer: None });
        Arc::new(Self { state, asked: Arc::default(), turn: Arc::default() })
    }

    /// Returns the settings for a start of the node, and the source of its reloads.
    pub fn for_start(self: &Arc<Self>) -> (Loaded, SettingsSource) {
        let reloads = self.clone();
        let source = SettingsSource::new(move || {
            let State { accepted, offer } = &*lock(&reloads.state);
            Ok(offer.as_ref().map_or(accepted, |offer| &offer.settings).clone())
        });
        let state = lock(&self.state);
        // The previous start may have taken the request, and ended before its answer.
        if state.offer.is_some() {
            self.asked.notify_one();
        }
        let (asked, program) = (self.asked.clone(), Some(self.clone()));
        (state.accepted.clone(), SettingsSource { asked, program, ..source })
    }

    /// Offers `settings` to the node, and waits for its answer without a time limit. Returns the names of the
    /// settings that still need a restart.
    ///
    /// # Errors
    ///
    /// The reason, if the settings are refused.
    pub async fn reload(&self, settings: Loaded) -> Outcome {
        let turn = self.turn.clone().lock_owned().await;
        let (reply, outcome) = oneshot::channel();
        {
            let mut state = lock(&self.state);
            // Otherwise the next healing would leave the node's data behind.
            let (old, new) = (&state.accepted.config, &settings.config);
            if (&old.data_dir, old.storage) != (&new.data_dir, new.storage) {
                return Err("data_dir or storage differs from that of the running node".to_owned());
            }
            if old.has_command_socket != new.has_command_socket {
                return Err("command_socket differs from that of the running node".to_owned());
            }
            state.offer = Some(Offer { settings, reply, _turn: turn });
            self.asked.notify_one();
        }
        outcome.await.expect("an offer is dropped only with its answer")
    }

    pub(super) fn answer(&self, outcome: Outcome) {
        let mut state = lock(&self.state);
        let Some(offer) = state.offer.take() else { return };
        if outcome.is_ok() {
            state.accepted = offer.settings;
        }
        offer.reply.send(outcome).ok();
    }
}
