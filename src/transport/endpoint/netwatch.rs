//! Keeps netwatch, iroh's network monitor, from following this machine's interfaces and routes (ADR 0060).
//!
//! iroh offers its peers every address that netwatch finds, and netwatch lists all routes after each change, on a thread
//! that runs tasks. Neither has a setting for that.
//!
//! # Invariants
//! The main thread keeps its netlink sockets, because a program that it executes would inherit the restriction.

use std::io;
use std::mem::{ManuallyDrop, offset_of};
use std::os::fd::{AsRawFd, FromRawFd};

use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, c_ulong, seccomp_data};
use netlink_sys::protocols::NETLINK_ROUTE;
use netlink_sys::{Socket, SocketAddr};
use socket2::Domain;

use super::reach::Relay;
use crate::relay_mux::RelayMux;
use crate::{interfaces, open_sockets};

/// The stack of the thread that runs the node: that of a main thread.
const STACK_BYTES: usize = 8 * 1024 * 1024;

/// Runs a node on a thread that cannot open netlink sockets, so that iroh knows only the addresses that it is given.
/// Threads that it starts cannot either.
///
/// A node is not restricted if it learns its public address from its relay: iroh asks only if it has found an interface.
///
/// # Errors
/// If the thread cannot be started.
pub fn hide_interfaces<T: Send>(relay: &Relay, node: impl FnOnce() -> T + Send) -> io::Result<T> {
    match relay {
        Relay::N0 => return Ok(node()),
        Relay::Url(url) if !RelayMux::is_for(url) => return Ok(node()),
        Relay::Url(_) | Relay::Disabled => {}
    }
    // That thread must not inherit the restriction.
    interfaces::subscribe();
    let restricted = || {
        if let Err(error) = deny_netlink() {
            tracing::info!(
                "cannot install a seccomp filter, so other nodes may probe every address of this machine: {error}. To prevent that, name one address in iroh_addr"
            );
        }
        node()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn_scoped(scope, restricted)?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Whether an endpoint of this thread finds the interfaces by itself.
pub(crate) fn sees_interfaces() -> bool {
    Socket::new(NETLINK_ROUTE).is_ok()
}

/// Ends the subscriptions of a netwatch that sees the interfaces. It then lists them only when it is told to.
pub(crate) fn unsubscribe() {
    open_sockets::for_each(|socket| {
        if socket.domain().is_ok_and(|domain| domain == Domain::from(libc::AF_NETLINK)) {
            // SAFETY: it is a netlink socket, and is never closed through this handle.
            #[expect(unsafe_code, reason = "netlink-sys cannot borrow a socket")]
            let mut socket = ManuallyDrop::new(unsafe { Socket::from_raw_fd(socket.as_raw_fd()) });
            let mut addr = SocketAddr::new(0, 0);
            let routes = libc::RTMGRP_IPV4_ROUTE.cast_unsigned();
            if socket.get_address(&mut addr).is_ok() && addr.multicast_groups() & routes != 0 {
                socket.bind(&SocketAddr::new(addr.port_number(), 0)).ok();
            }
        }
    });
}

/// This is no security boundary, so the filter does not check the architecture of a call.
#[expect(clippy::cast_possible_truncation, reason = "all of these constants are small")]
fn deny_netlink() -> io::Result<()> {
    let step = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let family = offset_of!(seccomp_data, args) + if cfg!(target_endian = "big") { 4 } else { 0 };
    let mut steps = [
        step(BPF_LD | BPF_W | BPF_ABS, 0, offset_of!(seccomp_data, nr) as u32),
        step(BPF_JMP | BPF_JEQ, 3, libc::SYS_socket as u32),
        step(BPF_LD | BPF_W | BPF_ABS, 0, family as u32),
        step(BPF_JMP | BPF_JEQ, 1, libc::AF_NETLINK.cast_unsigned()),
        step(BPF_RET, 0, libc::SECCOMP_RET_ERRNO | libc::EAFNOSUPPORT.cast_unsigned()),
        step(BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    rustix::thread::set_no_new_privs(true)?;
    // SAFETY: the kernel copies the program, which outlives the call.
    #[expect(unsafe_code, reason = "rustix cannot install a seccomp filter")]
    let is_installed = unsafe {
        if libc::prctl(libc::PR_GET_SECCOMP) == 0 {
            // Without the flag, kernels before 5.16 turn on mitigations that slow the thread down.
            let mode = c_ulong::from(libc::SECCOMP_SET_MODE_FILTER);
            libc::syscall(libc::SYS_seccomp, mode, libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW, &raw const program)
                == 0
        } else {
            // Older versions of systemd's `@system-service` have only this call.
            libc::prctl(libc::PR_SET_SECCOMP, c_ulong::from(libc::SECCOMP_MODE_FILTER), &raw const program)
                == 0
        }
    };
    if is_installed { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_nodes_threads_lose_netlink_and_only_if_no_relay_reports_its_address() {
        for (relay, sees) in [("disabled", false), ("http://a", false), ("https://a", true), ("n0", true)] {
            let node = || std::thread::spawn(sees_interfaces).join().unwrap();
            assert_eq!(hide_interfaces(&relay.parse().unwrap(), node).unwrap(), sees, "{relay}");
            assert!(sees_interfaces());
        }
    }
}
