//! Runs a node inside this program. A [`Builder`] starts it, and returns its [`BootstrapHandle`].
//!
//! The node is a full member: embedded nodes and `aspen-node` processes can form one cluster, and a data
//! directory moves between both kinds. Run this on the three hosts, each with the same secret in its file:
//!
//! ```no_run
//! use aspen_embedded::bootstrap::Builder;
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Builder::on_disk("/var/lib/app/aspen")
//!     .set("initial_cluster", "berlin,rome,oslo")
//!     .set("cluster_secret_file", "/etc/app/cluster-secret")
//!     .start()
//!     .await?;
//! node.ready().await?;
//! node.client().put("greeting", "hello").await?;
//! tokio::select! {
//!     ended = node.ended() => ended?,
//!     _ = tokio::signal::ctrl_c() => node.stop().await?,
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # What stays the program's
//!
//! The node runs on threads of its own. It handles no signal, changes no limit and no setting of the
//! allocator, tells systemd nothing, and never exits the process. It logs to the global `tracing` subscriber,
//! if the program has one, so add [`LOG_DIRECTIVES`] to its filter. It keeps its metrics to itself, and
//! serves them on its client port and on `metrics_addr`.
//!
//! # The operator's commands
//!
//! With the feature `commands`, `Builder::run_command` makes the commands of `aspen` and the offline commands
//! of `aspen-node` subcommands of the program. They reach the node by [`Builder::command_socket`].
//!
//! # Limits
//!
//! - It runs on Linux and macOS.
//! - The cluster loses a member whenever the program crashes or pauses. With `panic = "abort"`, a failed node
//!   ends the program.
//! - The handle works on any executor, but its client needs a Tokio runtime whose time is not paused.
//! - Two providers of rustls are linked. A program that relies on the default provider must install one.
//! - ractor is built with its feature `cluster`, so each message type of the program's own actors needs an
//!   implementation of `Message`. Names of actors that begin with `control-` and a number are reserved for
//!   the node. The program's actors are not announced to the other members, but a malicious member could send
//!   them messages.
//! - The members can also reach the nodes of other clusters in the same process, so embed only clusters that
//!   trust each other.
//! - iroh sees all of the machine's interfaces. `iroh_allow` and `iroh_deny` still filter packets, but do not
//!   hide addresses from the other members.
//! - One thread, which follows the machine's addresses, serves all nodes of the process and outlives them.

mod builder;
#[cfg(feature = "commands")]
mod commands;
mod error;
mod farewell;
mod handle;
mod life;
pub(crate) mod private_dir;
mod reload;
mod standing;

pub use self::builder::Builder;
pub use self::error::{Error, ErrorKind};
pub use self::handle::BootstrapHandle;
pub(crate) use self::life::Life;
pub use self::reload::Reloaded;
pub use self::standing::{Standing, StandingKind};

/// Directives for the program's `tracing` filter, separated by commas. They pass what an operator should see
/// of the node, and keep its libraries quiet, as the default filter of `aspen-node` does. Put the program's
/// own level before them:
///
/// ```
/// let filter = format!("info,{}", aspen_embedded::bootstrap::LOG_DIRECTIVES);
/// ```
pub const LOG_DIRECTIVES: &str = aspen_node::logging::EMBEDDED_DIRECTIVES;

// Programs rely on these traits, and a new private field or local variable could remove them.
const _: () = {
    const fn is_shareable<T: Send + Sync + Unpin>() {}
    is_shareable::<(Builder, BootstrapHandle, Error, Reloaded)>();
    let _futures_are_send = |builder: Builder, node: &'static BootstrapHandle| -> Box<dyn Send> {
        Box::new((
            node.reload(builder.clone()),
            builder.start(),
            node.addresses(),
            node.ready(),
            node.stop(),
            node.ended(),
        ))
    };
};
