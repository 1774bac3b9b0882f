//! What a node says when its ports are open: who it is, and what to try next.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use aspen_model::{ClusterStatus, NodeState, Peer, ROOT};
use aspen_store::suggest::{quoted, quoted_absolute};
use aspen_transport::secret_file;

use crate::config::Config;

/// Who a node is, and what to try next.
#[derive(Clone, Debug)]
pub struct Banner {
    /// The node's id, key and addresses.
    pub peer: Peer,
    /// The name of its machine. Members of a Hiqlite cluster have none.
    pub name: Option<String>,
    /// Where its HTTP API listens.
    pub http_addr: SocketAddr,
    /// Whether that port speaks TLS.
    pub has_tls: bool,
    /// The file with the token that it asks for.
    pub token_file: Option<PathBuf>,
    /// The flags with which `aspen` logs in, if it must.
    pub login: Option<String>,
    /// Where it keeps its data.
    pub data_dir: PathBuf,
    /// How it stands.
    pub status: ClusterStatus,
    /// Whether it keeps its data in memory alone.
    pub in_memory: bool,
    /// Whether it comes to a cluster by itself, and makes none at anybody's word.
    pub makes_no_cluster: bool,
    /// How it takes part in a Hiqlite cluster, where that is its backend.
    pub hiqlite: Option<String>,
}

impl fmt::Display for Banner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { peer, http_addr, has_tls, data_dir, status, in_memory, hiqlite, .. } = self;
        let url = format!("{}://{http_addr}", if *has_tls { "https" } else { "http" });
        writeln!(f, "Aspen {} — node {}", env!("CARGO_PKG_VERSION"), peer.node_id)?;
        if let Some(hiqlite) = hiqlite {
            writeln!(f, "  hiqlite     {hiqlite}")?;
            writeln!(f, "  HTTP API    {url}")?;
        } else {
            let addresses: Vec<String> = peer.info.addresses.iter().map(ToString::to_string).collect();
            writeln!(f, "  public key  {}", peer.info.public_key)?;
            writeln!(f, "  HTTP API    {url}")?;
            match (addresses.is_empty(), &peer.info.relay_url) {
                (true, Some(relay)) => writeln!(f, "  iroh        relay only, {relay}")?,
                (..) => writeln!(f, "  iroh (UDP)  {}", addresses.join(", "))?,
            }
        }
        // Browsers and certificates do not accept a wildcard address.
        let url = match (http_addr.ip().is_unspecified(), has_tls) {
            (false, _) => url,
            (true, false) => format!("http://127.0.0.1:{}", http_addr.port()),
            (true, true) => format!("https://NAME_IN_CERTIFICATE:{}", http_addr.port()),
        };
        writeln!(f, "  console     {url}/")?;
        if let Some(name) = &self.name {
            writeln!(f, "  name        {name}")?;
        }
        writeln!(f, "  data        {}", data_dir.display())?;
        writeln!(f, "  state       {}", status.detail)?;
        if *in_memory {
            writeln!(
                f,
                "  WARNING     --storage memory: all data and this node's votes are lost when it exits"
            )?;
        }
        self.suggest(f, &url)
    }
}

impl Banner {
    /// The flags for a login as root, or with a placeholder if root has no password. The node's token needs none.
    pub(crate) fn login_flags(config: &Config) -> Option<String> {
        if !config.auth_enabled || config.http_token_path().is_some() {
            return None;
        }
        Some(match config.users.get(ROOT).and_then(|root| config.password_path(root)) {
            // Only the node's own unit may use a credential.
            Some(file) if secret_file::read(&file, None).is_err() => " --user root".to_owned(),
            Some(file) => format!(" --user root --password-file {}", quoted_absolute(&file)),
            None => " --user NAME".to_owned(),
        })
    }

    /// Writes the commands to try next.
    fn suggest(&self, f: &mut fmt::Formatter<'_>, url: &str) -> fmt::Result {
        let addr = url.trim_start_matches("http://");
        let token = self.token_file.as_deref().map(|file| format!(" --token-file {}", quoted_absolute(file)));
        let token = token.unwrap_or_default();
        let aspen = format!("aspen --addr {}{token}", quoted(addr));
        let with =
            if self.has_tls { ", adding the TLS flags that this node requires (docs/access.md)" } else { "" };
        if self.status.state != NodeState::WaitingForInit {
            let aspen = aspen + self.login.as_deref().unwrap_or_default();
            writeln!(f, "\nTry{with}:")?;
            writeln!(f, "  {aspen} put greeting hello")?;
            writeln!(f, "  {aspen} get greeting")?;
            // Only the probes answer without a token.
            let path = if self.token_file.is_some() { "readyz" } else { "health" };
            return writeln!(f, "  curl -s {}", quoted(format!("{url}/{path}")));
        }
        let ticket = self.data_dir.join("endpoint");
        writeln!(f, "\nThis node's ticket, for other nodes, is in {}", ticket.display())?;
        if self.makes_no_cluster {
            return Ok(());
        }
        writeln!(f, "Try one of these{with}:")?;
        writeln!(f, "  {aspen} init   # bootstrap a new cluster")?;
        writeln!(
            f,
            "  aspen --addr MEMBER{token} member add-learner \"$(cat {})\"   # join an existing cluster",
            quoted_absolute(&ticket)
        )
    }
}
