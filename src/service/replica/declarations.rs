//! Holds this node's declaration: the settings that it reports to the other members. Other members'
//! declarations are not kept here, but in the status reports that they send.

use std::sync::{Mutex, MutexGuard};

use aspen_model::Declaration;

/// The settings that this node reports to the other members, such as its name and its list of members.
#[derive(Default)]
pub struct Declarations(Mutex<Declaration>);

impl Declarations {
    /// Returns a copy of the settings that this node reports to the other members.
    pub fn own(&self) -> Declaration {
        self.lock().clone()
    }

    /// Edits the settings that this node reports to the other members.
    pub fn change(&self, change: impl FnOnce(&mut Declaration)) {
        change(&mut self.lock());
    }

    fn lock(&self) -> MutexGuard<'_, Declaration> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}
