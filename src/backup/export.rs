//! The keys of a prefix as JSON that people edit and keep in version control. The format must stay stable.
//!
//! ```json
//! {
//!   "prefix": "config/",
//!   "keys": [
//!     {"key": "config/greeting", "value": "hello"},
//!     {"key": "config/icon", "value": {"base64": "AP8="}}
//!   ]
//! }
//! ```
//!
//! # Invariants
//! Equal keys and values give equal files, so a file has no revision, time or lease.

pub mod directory;
#[cfg(feature = "fuzzing")]
pub mod fuzz;
mod names;

use std::collections::HashMap;

use aspen_client::{KvClient, text};
use aspen_model::limits::REQUEST_CEILING_BYTES;
use aspen_model::{KeyValue, Revision};
use bytes::Bytes;
use data_encoding::BASE64;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::error::Error;
use crate::error::export::{ExportError, Mistake};
use crate::rows::Rows;
use crate::spool::Spool;
use crate::undo::is_too_large;

/// Maximum size of an export file. An export is built and parsed in memory, so larger data belongs in a
/// backup.
pub const EXPORT_MAX_BYTES: usize = 32 * 1024 * 1024;

const END: &str = "\n  ]\n}\n";

pub struct Export {
    pub json: String,
    pub keys: u64,
    /// The number of keys that were left out because they have a lease. An import would make such keys
    /// permanent.
    pub leased_keys: u64,
}

pub async fn write(prefix: &[u8], mut rows: Rows<'_>) -> Result<Export, Error> {
    let mut json = format!("{{\n  \"prefix\": {},\n  \"keys\": [", encode(prefix));
    let (mut keys, mut leased_keys) = (0, 0);
    while let Some(row) = rows.pop().await? {
        if row.lease != 0 {
            leased_keys += 1;
            continue;
        }
        json += if keys == 0 { "\n" } else { ",\n" };
        json += &format!(r#"    {{"key": {}, "value": {}}}"#, encode(&row.key), encode(&row.value));
        keys += 1;
        if json.len() + END.len() > EXPORT_MAX_BYTES {
            return Err(Error::ExportTooLarge { max_bytes: EXPORT_MAX_BYTES as u64 });
        }
    }
    Ok(Export { json: json + END, keys, leased_keys })
}

fn encode(bytes: &[u8]) -> String {
    let is_binary = |c: char| c.is_control() && !c.is_ascii_whitespace();
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(is_binary) => serde_json::Value::from(text).to_string(),
        _ => format!(r#"{{"base64": "{}"}}"#, BASE64.encode(bytes)),
    }
}

/// The parsed JSON of an export file. Each `RawValue` is a slice of the file's text, so that an error can
/// report its line number.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `prefix` and `keys`")]
struct JsonFile<'t> {
    #[serde(borrow)]
    prefix: &'t RawValue,
    keys: Vec<JsonEntry<'t>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `key` and `value`")]
struct JsonEntry<'t> {
    #[serde(borrow)]
    key: &'t RawValue,
    value: &'t RawValue,
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum JsonBytes {
    Text(String),
    Binary { base64: String },
}

/// Parses and validates a whole export file, and returns its key prefix and its rows. Also checks that its
/// largest entry is within the cluster's size limit.
pub async fn read(client: &KvClient, file: &[u8]) -> Result<(Bytes, Rows<'static>), Error> {
    let Parsed { prefix, rows, largest } = parse(file)?;
    if let Some((line, row)) = largest
        && is_too_large(client, row).await
    {
        return Err(ExportError::Entry { line, mistake: Mistake::TooLarge }.into());
    }
    Ok((prefix, rows))
}

struct Parsed {
    prefix: Bytes,
    rows: Rows<'static>,
    /// The line number and the content of the entry that needs the largest write.
    largest: Option<(usize, KeyValue)>,
}

fn parse(file: &[u8]) -> Result<Parsed, Error> {
    // Normalize the line endings. This changes no value, because a line break inside a JSON string is
    // escaped.
    let json = text::decode(file).map_err(ExportError::Syntax)?.replace("\r\n", "\n").replace('\r', "\n");
    let export: JsonFile<'_> = serde_json::from_str(&json)
        .map_err(|error| other_dump(&json).unwrap_or_else(|| ExportError::Syntax(error.into())))?;
    let line_of =
        |raw: &RawValue| json[..raw.get().as_ptr().addr() - json.as_ptr().addr()].split('\n').count();
    let bytes_of = |raw| decode(raw).map_err(|mistake| ExportError::Entry { line: line_of(raw), mistake });
    let prefix = bytes_of(export.prefix)?;
    let mut seen = HashMap::new();
    let mut rows = Spool::default();
    let mut largest: Option<(&RawValue, KeyValue)> = None;
    for entry in export.keys {
        let (key, value) = (bytes_of(entry.key)?, bytes_of(entry.value)?);
        let mistake = match seen.insert(key.clone(), entry.key) {
            Some(first) => Some(Mistake::Duplicate { first_line: line_of(first) }),
            None if key.is_empty() => Some(Mistake::EmptyKey),
            None if !key.starts_with(&prefix) => Some(Mistake::OutsidePrefix),
            None if key.len() + value.len() > REQUEST_CEILING_BYTES => Some(Mistake::TooLarge),
            None => None,
        };
        if let Some(mistake) = mistake {
            return Err(ExportError::Entry { line: line_of(entry.key), mistake }.into());
        }
        let row = KeyValue { key, value, ..KeyValue::default() };
        rows.push(0, &row)?;
        largest = largest
            .into_iter()
            .chain([(entry.key, row)])
            .max_by_key(|(_, it)| 2 * it.key.len() + it.value.len());
    }
    let largest = largest.map(|(raw, row)| (line_of(raw), row));
    Ok(Parsed { prefix, rows: Rows::of_spool(rows, Revision(0))?, largest })
}

/// Returns a specific error if the JSON is a dump from `etcdctl` or Consul. Such dumps are not imported: they
/// name no prefix, so `--replace` could only guess which keys to delete.
fn other_dump(json: &str) -> Option<ExportError> {
    type Fields<'t> = HashMap<&'t str, &'t RawValue>;
    if let Ok(fields) = serde_json::from_str::<Fields<'_>>(json)
        && fields.contains_key("header")
    {
        // Check that the dump has at least one value. `etcdctl` omits empty values, so a keys-only dump looks
        // like a dump whose values are all empty. Importing it would erase the cluster's values. A text
        // search for the field name suffices, because keys and values are in base64, which contains no
        // quotes.
        let has_values = fields.get("kvs").is_some_and(|kvs| kvs.get().contains(r#""value""#));
        return Some(if has_values && !fields.contains_key("more") {
            ExportError::OfEtcdctl
        } else {
            ExportError::PartOfEtcdctl
        });
    }
    let entries: Vec<&RawValue> = serde_json::from_str(json).ok()?;
    serde_json::from_str::<Fields<'_>>(entries.first()?.get())
        .ok()?
        .contains_key("flags")
        .then_some(ExportError::OfConsul)
}

fn decode(raw: &RawValue) -> Result<Bytes, Mistake> {
    match serde_json::from_str(raw.get()).map_err(|_| Mistake::NotBytes)? {
        JsonBytes::Text(text) => Ok(text.into()),
        JsonBytes::Binary { base64 } => Ok(BASE64.decode(base64.as_bytes())?.into()),
    }
}
