//! The text of the product's Rust files, for the values that their crates keep private.

use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use super::ROOT;

/// Files and folders that hold tests, or the interfaces and formats of an earlier release.
const LEFT_OUT: [&str; 5] = ["tests", "testing", "fuzz", "fakes", "legacy"];

/// A file without its comment lines and its unit tests.
pub struct File {
    /// Its path below `src/`.
    pub path: String,
    pub text: String,
}

pub static FILES: LazyLock<Vec<File>> = LazyLock::new(|| {
    let root = Path::new(ROOT).join("src");
    let (mut files, mut pending) = (Vec::new(), vec![root.clone()]);
    while let Some(path) = pending.pop() {
        if LEFT_OUT.iter().any(|name| path.file_stem().is_some_and(|stem| stem == *name)) {
            continue;
        }
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code = lines.filter(|line| !line.trim_start().starts_with("//"));
            files.push(File {
                path: path.strip_prefix(&root).unwrap().display().to_string(),
                text: code.flat_map(|line| [line, "\n"]).collect(),
            });
        }
    }
    files
});

impl File {
    /// The expression that defines a constant of this file.
    pub fn constant(&self, name: &str) -> Option<&str> {
        let (_, rest) = self.text.split_once(&format!("const {name}: "))?;
        Some(rest.split_once('=')?.1.split_once(";\n")?.0.trim())
    }
}

/// The file that defines a constant, and its expression. A name that several files define needs the beginning
/// of a path: `model/auth:NAME_MAX_BYTES`.
pub fn constant(reference: &str) -> (&'static File, &'static str) {
    let (prefix, name) = reference.split_once(':').unwrap_or(("", reference));
    let files = FILES.iter().filter(|file| file.path.starts_with(prefix));
    let found: Vec<_> = files.filter_map(|file| Some((file, file.constant(name)?))).collect();
    let paths: Vec<_> = found.iter().map(|(file, _)| &file.path).collect();
    assert_eq!(found.len(), 1, "the constant {reference} must be defined once, and is defined in {paths:?}");
    found[0]
}

/// The string literals of an expression that has no escaped quotes.
pub fn strings(expression: &str) -> impl Iterator<Item = &str> {
    expression.split('"').skip(1).step_by(2)
}

/// Whether a character can be part of an identifier.
pub fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
