//! Gives a running node the settings of a builder.

use super::builder::Builder;
use super::error::Error;
use super::handle::BootstrapHandle;

/// The outcome of [`BootstrapHandle::reload`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Reloaded {
    /// The names of the settings, such as `http_addr`, that have changed since the node's start and take
    /// effect only at its next one.
    pub needs_restart: Vec<String>,
}

impl BootstrapHandle {
    /// Replaces the node's settings by those of `builder`, and reads the files that they name again. Pass all
    /// settings, and not only the changed ones. The node applies what `aspen-node` applies on SIGHUP, such as
    /// `initial_cluster`, `peers`, the cluster secret and `users`. It keeps serving, and its client lives on.
    ///
    /// A node that heals, or that still waits for its cluster, starts again by itself. It then uses all of
    /// the settings that it has accepted last. If this future is dropped, the reload may still take effect.
    ///
    /// # Errors
    ///
    /// If the node has ended, or if the settings are [invalid](super::ErrorKind::InvalidSettings) or name
    /// another directory or storage. The node then keeps its current ones.
    pub async fn reload(&self, builder: Builder) -> Result<Reloaded, Error> {
        let later = self.life.reload(builder.load_again(&self.life.data_dir)?).await?;
        Ok(Reloaded { needs_restart: later.into_iter().map(str::to_owned).collect() })
    }
}
