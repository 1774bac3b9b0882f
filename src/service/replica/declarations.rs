//! Holds this node's declaration: the settings that it reports to the other members. Other members'
//! declarations are not kept here, but in the status reports that they send.

use std::sync::Mutex;

use aspen_model::Declaration;
use aspen_store::mutex::lock;

/// The settings that this node reports to the other members, such as its name and its list of members.
#[derive(Default)]
pub struct Declarations(Mutex<Declaration>);

impl Declarations {
    /// Returns a copy of the settings that this node reports to the other members.
    pub fn own(&self) -> Declaration {
        lock(&self.0).clone()
    }

    /// Edits the settings that this node reports to the other members.
    pub fn change(&self, change: impl FnOnce(&mut Declaration)) {
        change(&mut lock(&self.0));
    }
}
