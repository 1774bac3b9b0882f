//! Parses a location as a file or an S3 object.

use std::path::Path;

use crate::error::storage::StorageError;

/// The location of a backup, or of a directory of backups.
#[derive(Debug, PartialEq, Eq)]
pub enum Location<'a> {
    File(&'a Path),
    /// An S3 object. Its key is taken literally, without percent-decoding, as other S3 tools do.
    Object {
        bucket: &'a str,
        key: &'a str,
    },
}

impl<'a> Location<'a> {
    pub fn parse(path: &'a Path) -> Result<Self, StorageError> {
        let invalid = |reason| Err(StorageError::Location { path: path.to_owned(), reason });
        if path.as_os_str() == "-" {
            return invalid("a pipe is not a directory of backups");
        }
        let Some((scheme, rest)) = path.to_str().and_then(|text| text.split_once("://")) else {
            return Ok(Self::File(path));
        };
        if scheme.contains('/') {
            return Ok(Self::File(path));
        }
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        if bucket.contains('@') {
            let path = format!("{scheme}://…").into();
            return Err(StorageError::Location { path, reason: "credentials do not belong in it" });
        }
        if !scheme.eq_ignore_ascii_case("s3") {
            return invalid("the only scheme is s3://, and the store's URL goes into --s3-endpoint");
        }
        if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        {
            return invalid(
                "s3:// must be followed by a bucket's name, and the store's host goes into --s3-endpoint",
            );
        }
        // Refuse an empty, `.` or `..` path segment. URLs and stores normalize such segments, so the object
        // would get another name.
        if !key.is_empty() && key.split_terminator('/').any(|segment| matches!(segment, "" | "." | "..")) {
            return invalid("a key cannot contain //, or . or .. as a segment");
        }
        Ok(Self::Object { bucket, key })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_and_objects_are_distinguished_and_other_urls_are_refused() {
        let parse = |text: &'static str| Location::parse(Path::new(text));
        for file in ["monday", "s3:monday", "./s3://b/k", "/mnt/backup/"] {
            assert_eq!(parse(file).unwrap(), Location::File(Path::new(file)));
        }
        for (text, key) in
            [("s3://b", ""), ("s3://b/", ""), ("S3://b/a b/", "a b/"), ("s3://b/%41?#", "%41?#")]
        {
            assert_eq!(parse(text).unwrap(), Location::Object { bucket: "b", key });
        }
        for bad in
            ["s3://", "s3:///k", "s3://../k", "s3://h:9000/b", "https://h/b", "s3://b//", "s3://b/a/../k"]
        {
            assert!(parse(bad).is_err(), "{bad}");
        }
        assert!(!parse("s3://id:hunter2@b/k").unwrap_err().to_string().contains("hunter2"));
    }
}
