//! What this node's settings declare. The declarations of other members are in their reports.

use std::sync::{Mutex, MutexGuard};

use aspen_model::Declaration;

/// The declaration that this node puts into its reports.
#[derive(Default)]
pub struct Declarations(Mutex<Declaration>);

impl Declarations {
    /// Returns this node's declaration.
    pub fn own(&self) -> Declaration {
        self.lock().clone()
    }

    /// Changes this node's declaration.
    pub fn change(&self, change: impl FnOnce(&mut Declaration)) {
        change(&mut self.lock());
    }

    fn lock(&self) -> MutexGuard<'_, Declaration> {
        self.0.lock().expect("no code panics while it holds this lock")
    }
}
