//! Locks a mutex that no panic is expected to poison.

use std::sync::{Mutex, MutexGuard};

/// Locks the mutex, and panics if an earlier holder has panicked.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}
