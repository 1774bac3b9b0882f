//! Formats the commands that error and log messages suggest, so that they work when they are pasted into a
//! shell.

use std::path::{self, Path};

pub use aspen_model::shell::{PLACEHOLDER, quoted};

/// The command that runs `verify`, `repair` or `recover` on a data directory. The path is made absolute,
/// because the reader of a log does not share the node's working directory.
pub fn offline_command(subcommand: &str, dir: &Path) -> String {
    format!("aspen-node {subcommand} --data-dir {}", quoted_absolute(dir))
}

/// Makes a path absolute, and quotes it as one word for a POSIX shell. The empty path means the current
/// directory.
pub fn quoted_absolute(path: &Path) -> String {
    let absolute = path::absolute(if path.as_os_str().is_empty() { Path::new(".") } else { path });
    quoted(absolute.as_deref().unwrap_or(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_quoted_only_if_a_shell_would_change_it() {
        for (path, word) in [
            ("/var/lib/aspen-1", "/var/lib/aspen-1"),
            ("/my data/$HOME", "'/my data/$HOME'"),
            ("it's", r"'it'\''s'"),
            ("~", "'~'"),
            ("", "''"),
        ] {
            assert_eq!(quoted(path), word);
        }
    }

    #[test]
    fn a_command_names_its_directory_by_an_absolute_path() {
        let here = std::env::current_dir().unwrap();
        for (dir, absolute) in [("", here.clone()), ("./data", here.join("data")), ("/data", "/data".into())]
        {
            let expected = format!("aspen-node repair --data-dir {}", quoted(absolute));
            assert_eq!(offline_command("repair", Path::new(dir)), expected);
        }
    }
}
