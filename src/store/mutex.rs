//! Two functions that lock a mutex: `lock` panics if the mutex is poisoned, and `lock_anyway` ignores
//! poisoning.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks the mutex.
///
/// # Panics
/// If an earlier holder has panicked.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no code panics while it holds this lock")
}

/// Locks the mutex and ignores poisoning. It is for a value that no panic can leave half changed.
pub fn lock_anyway<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
