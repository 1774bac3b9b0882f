//! Finds the sockets that iroh has opened but does not expose, by listing this process's file descriptors.
//!
//! Descriptors are only borrowed, and never duplicated. A descriptor may belong to a locked file, and closing a duplicate would
//! release that file's POSIX locks.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{BorrowedFd, RawFd};

use socket2::{SockRef, Socket, Type};

/// Calls `visit` for each file descriptor of this process. A descriptor might not be a socket, or might be closed by now. So
/// `visit` must check what it is before changing it.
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

/// Calls `configure` for this process's UDP socket at the address `bound`.
pub(crate) fn with_udp(bound: SocketAddr, configure: impl Fn(&Socket) -> io::Result<()>) -> io::Result<()> {
    let mut result = Err(io::Error::other("the socket is not listed in /proc/self/fd"));
    for_each(|socket| {
        if socket.r#type().is_ok_and(|kind| kind == Type::DGRAM)
            && socket.local_addr().is_ok_and(|addr| addr.as_socket() == Some(bound))
        {
            result = configure(socket);
        }
    });
    result
}
