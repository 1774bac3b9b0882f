//! Warnings about settings that are valid, but are unlikely to do what the operator meant. Earlier releases
//! accepted these settings, so they are never refused.

use aspen_service::maintenance::compactor::HISTORY_MIN_AGE_S;

use super::{Bootstrap, Config, PeerSetting, home, secret_file};

impl Config {
    /// Returns warnings about settings, paths and secret files that probably do not do what the operator
    /// meant. This function blocks on file I/O.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = home::warnings(self);
        warnings.extend(self.secret_warnings());
        for (name, role) in &self.roles {
            warnings.extend(role.prefixes().filter_map(|prefix| wildcard("role", name, prefix)));
        }
        for client in &self.client_keys {
            let prefixes = client.rights.prefixes.iter();
            warnings.extend(prefixes.filter_map(|prefix| wildcard("client", &client.name, prefix)));
        }
        if self.kv.history_revisions.is_some() && self.kv.history_min_age_s != HISTORY_MIN_AGE_S {
            let warning =
                "kv.history_min_age_s has no effect while kv.history_revisions is set. Remove one of them";
            warnings.push(warning.to_owned());
        }
        let declares_keys = self.peers.iter().any(|peer| matches!(peer, PeerSetting::Node(..)));
        if self.bootstrap == Bootstrap::Manual && declares_keys && !self.declares_members() {
            let warning = "with bootstrap = \"manual\", peers is not the list of members: the node forms no cluster with them, and the membership does not follow that list. If peers declares the members, set bootstrap = \"static\"";
            warnings.push(warning.to_owned());
        }
        warnings
    }

    fn secret_warnings(&self) -> impl Iterator<Item = String> {
        let secrets = self.http_token_path().into_iter().chain(self.hiqlite_secret_paths());
        let secrets = secrets.chain(self.cluster_secret_path());
        let secrets = secrets.chain(self.users.values().filter_map(|user| self.password_path(user)));
        secrets.filter_map(|path| secret_file::warning(&path, self.credentials_dir.as_deref()))
    }
}

fn wildcard(kind: &str, name: &str, prefix: &str) -> Option<String> {
    let (stem, _) = prefix.split_once('*')?;
    Some(format!(
        "the prefix {prefix:?} of the {kind} {name} covers only keys with a literal *, because prefixes have no wildcards. To grant every key that begins with {stem:?}, use that as the prefix"
    ))
}
