//! Settings as text: valid TOML, with the layer that set each value beside it.

use std::fmt::Write;

use aspen_client::printable;
use aspen_transport::ticket::join::JoinTicket;
use figment::value::Value;

use super::Loaded;
use super::key::{Key, Kind};
use super::keys::KEYS;

impl Loaded {
    /// Every setting with the layer that set it. The outcome is a configuration file with the same
    /// meaning.
    pub fn render(&self) -> String {
        let mut text = String::from("# The effective settings, each with its source.\n");
        let mut open_table = "";
        for key in KEYS {
            let (table, name) = key.name.split_once('.').unwrap_or(("", key.name));
            if table != open_table {
                open_table = table;
                write!(text, "\n[{table}]\n").expect("writing to a string succeeds");
            }
            match self.values.get(key.name) {
                Some((value, origin)) => writeln!(text, "{name} = {} # {origin}", toml(value)),
                None => writeln!(text, "# {name} is not set"),
            }
            .expect("writing to a string succeeds");
        }
        text
    }

    /// One line for a configuration that is fine.
    pub fn summary(&self) -> String {
        let config = &self.config;
        let node = config.node_id.map_or_else(|| "node".to_owned(), |id| format!("node {id}"));
        format!(
            "configuration OK: {node}, data in {}, HTTP on {}, iroh on {}, {} peer(s)",
            config.data_dir.display(),
            config.http_addr,
            config.iroh_addr,
            config.peers.len()
        )
    }
}

/// A value as TOML writes it.
pub(super) fn toml(value: &Value) -> String {
    // TOML has no numbers from 2^63 on.
    toml::Value::try_from(value)
        .map_or_else(|_| serde_json::to_string(value).unwrap_or_default(), |value| value.to_string())
}

/// The same, cut to what fits into a message.
pub(super) fn short(value: &Value) -> String {
    const MAX_CHARS: usize = 80;
    let text = JoinTicket::hide_in(&printable::address_without_password(&toml(value)));
    match text.char_indices().nth(MAX_CHARS) {
        Some((end, _)) => format!("{}… ({} bytes)", &text[..end], text.len()),
        None => text,
    }
}

/// The value of a key in an error. Tables are left out, because a password may have been written into one.
pub(super) fn refused(key: &Key, value: &Value) -> String {
    if key.kind == Kind::Tables { "{ … }".to_owned() } else { short(value) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_shows_a_huge_number_and_hides_a_join_ticket() {
        assert_eq!(short(&Value::from(u64::MAX)), "18446744073709551615");
        assert_eq!(short(&Value::from("aspenjoinsecret")), "\"aspenjoin…\"");
    }
}
