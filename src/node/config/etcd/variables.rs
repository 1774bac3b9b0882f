//! Warns about etcd's environment variables (`ETCD_*`), which Aspen never applies. A node may share its
//! environment with a real etcd, and applying the variables could make it take over that etcd's data
//! directory and ports.

use std::collections::BTreeSet;
use std::ffi::OsString;

use super::advice::is_accepted;

const PREFIX: &str = "ETCD_";

/// The variables of etcd that are set.
#[derive(Clone, Debug, Default)]
pub(crate) struct EtcdVariables {
    names: BTreeSet<String>,
    /// The number of members in `ETCD_INITIAL_CLUSTER`.
    pub member_count: usize,
}

impl EtcdVariables {
    pub fn of(environment: &[(OsString, OsString)]) -> Self {
        let mut found = Self::default();
        for (name, value) in environment {
            let name = name.to_string_lossy();
            if name == "ETCD_INITIAL_CLUSTER" {
                let value = value.to_string_lossy();
                // Count distinct names, because a member with several URLs appears in the list once for each
                // URL.
                let members = value.split(',').filter_map(|entry| entry.split('=').next()).map(str::trim);
                found.member_count =
                    members.filter(|member| !member.is_empty()).collect::<BTreeSet<_>>().len();
            }
            if name.starts_with(PREFIX) {
                found.names.insert(name.into_owned());
            }
        }
        found
    }

    /// Returns a warning that these variables are ignored, or `None` if none is set. It names each variable,
    /// and the equivalent flag if there is one. It omits the values, which may be secrets.
    pub fn warning(&self) -> Option<String> {
        let each = self.names.iter().map(|name| {
            let flag = name[PREFIX.len()..].to_lowercase().replace('_', "-");
            if is_accepted(&flag) { format!("{name} (use --{flag})") } else { name.clone() }
        });
        let names = each.collect::<Vec<_>>().join(", ");
        (!names.is_empty())
            .then(|| format!("ignoring etcd's environment variables, which have no effect here: {names}"))
    }
}
