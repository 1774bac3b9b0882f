//! Reads the small text files that hold encryption keys and S3 credentials.

use std::path::Path;

use aspen_client::text;

/// The size limit for a file of encryption keys or credentials. For comparison, a post-quantum public key
/// takes 2 kB.
const TEXT_MAX_BYTES: u64 = 1024 * 1024;

/// Returns the text of a file, or the reason why it cannot be read.
pub fn read(path: &Path) -> Result<String, String> {
    text::read(path, TEXT_MAX_BYTES).map_err(|error| error.to_string())
}

/// The lines that are neither empty nor comments, each with its number.
pub fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let numbered = (1..).zip(text.lines());
    numbered.flat_map(|(number, line)| text::content_lines(line).map(move |line| (number, line)))
}
