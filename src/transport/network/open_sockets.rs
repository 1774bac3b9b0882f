//! Finds the sockets that iroh has opened, which it does not expose.
//!
//! A descriptor is never duplicated, because closing the copy of a file's descriptor would release its POSIX locks.

use std::os::fd::{BorrowedFd, RawFd};

use socket2::{SockRef, Socket};

/// Visits each file descriptor of this process. A descriptor may not be a socket, or may be closed by now, so
/// `visit` must identify it first.
pub(crate) fn for_each(mut visit: impl FnMut(&Socket)) {
    let entries = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    for number in entries.filter_map(|entry| entry.file_name().to_str()?.parse::<RawFd>().ok()) {
        // SAFETY: until a caller has identified a descriptor as one of iroh's sockets, it only queries the descriptor. Querying
        // a closed descriptor just fails.
        #[expect(unsafe_code, reason = "the descriptor belongs to a library")]
        let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
        visit(&SockRef::from(&descriptor));
    }
}
