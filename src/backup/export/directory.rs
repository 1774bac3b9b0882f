//! The keys of a prefix as a directory, with one file for each key. The key `config/nginx/site.conf` with the
//! prefix `config/` is the file `nginx/site.conf`, and its value is the file's bytes.
//!
//! # Invariants
//!
//! - Nothing outside the directory is read or written. A link in it is refused, and `cap-std` keeps one that
//!   appears meanwhile from leading outside. A file is replaced and never written in place, because it may be
//!   a hard link.
//! - An export checks all keys and files before it changes one.
//! - An export that has not ended leaves the folder `UNFINISHED`, and an import refuses such a directory.
//!   Otherwise the import would take the missing files for deleted keys.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use aspen_client::{KvClient, printable};
use aspen_model::limits::REQUEST_CEILING_BYTES;
use aspen_model::{KeyValue, Revision};
use bytes::Bytes;
use cap_std::fs::{Dir, DirBuilder, DirBuilderExt, OpenOptions, OpenOptionsExt};

use super::names::{Names, UNFINISHED, is_reserved};
use crate::error::Error;
use crate::error::directory::DirectoryError;
use crate::rows::Rows;
use crate::selection::longer_names;
use crate::spool::Spool;
use crate::undo::is_too_large;

/// What an export has done. It is printed as JSON, so the field names must stay stable.
#[derive(Debug, Default, serde::Serialize)]
pub struct Exported {
    pub revision: Revision,
    pub keys: u64,
    /// The number of keys that were left out because they have a lease.
    pub leased_keys: u64,
    pub written_files: u64,
    pub deleted_files: u64,
}

/// An export whose keys have all been read and checked, and that has changed nothing yet.
pub struct Prepared {
    pub exported: Exported,
    /// The first file that the export would overwrite or delete.
    pub first_replaced: Option<PathBuf>,
    root: PathBuf,
    /// The files to write, with their paths as keys.
    written: Spool,
    deleted: BTreeSet<PathBuf>,
}

impl Prepared {
    /// Compares `rows`, the keys with `prefix`, with the files in `root`. That directory need not exist.
    pub async fn new(root: &Path, prefix: &[u8], mut rows: Rows<'_>) -> Result<Self, Error> {
        ensure_separator(prefix)?;
        let directory = root.symlink_metadata().is_ok().then(|| Directory::open(root)).transpose()?;
        let mut deleted = directory.as_ref().map(Directory::files).transpose()?.unwrap_or_default();
        let mut exported = Exported { revision: rows.revision(), ..Exported::default() };
        let (mut names, mut written, mut first_replaced) = (Names::default(), Spool::default(), None);
        while let Some(KeyValue { key, value, lease, .. }) = rows.pop().await? {
            if lease != 0 {
                exported.leased_keys += 1;
                continue;
            }
            exported.keys += 1;
            let name = key.slice(prefix.len()..);
            names
                .add(&name)
                .map_err(|reason| DirectoryError::Unfit { key: printable::bytes(&key), reason })?;
            let path = path_of(&name);
            if let Some(directory) = directory.as_ref().filter(|_| deleted.remove(path)) {
                if directory.read(path)? == value {
                    continue;
                }
                first_replaced.get_or_insert_with(|| root.join(path));
            }
            exported.written_files += 1;
            written.push(0, &KeyValue { key: name, value, ..KeyValue::default() })?;
        }
        exported.deleted_files = deleted.len() as u64;
        let first_replaced = first_replaced.or_else(|| Some(root.join(deleted.first()?)));
        Ok(Self { exported, first_replaced, root: root.to_owned(), written, deleted })
    }

    /// Makes the directory's files equal to the keys. New files and folders are private, because values can
    /// be secrets.
    pub fn write(self) -> Result<Exported, Error> {
        let Self { exported, root, written, deleted, .. } = self;
        let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&root);
        created.map_err(|source| Error::OutputFile { path: root.clone(), source })?;
        let directory = Directory::open(&root)?;
        let failed = |path: &Path, source| Error::OutputFile { path: root.join(path), source };
        let marker = Path::new(UNFINISHED);
        directory.create_folder(marker).map_err(|source| failed(marker, source))?;
        let open = std::fs::File::open(&root).map_err(|source| failed(marker, source))?;
        open.sync_all().map_err(|source| failed(marker, source))?;
        // Deletions come first, because a new file may take the name of a folder, or differ from an old file
        // only in case.
        for path in &deleted {
            directory.delete(path).map_err(|source| failed(path, source))?;
        }
        let mut written = written.finish()?;
        while let Some(KeyValue { key, value, .. }) = written.pop()? {
            directory.replace(path_of(&key), &value).map_err(|source| failed(path_of(&key), source))?;
        }
        // After a power cut, a file that was not synced may be empty, so the marker must outlast that risk.
        crate::system::sync_tree(&open).map_err(|source| failed(marker, source))?;
        directory.handle.remove_dir_all(marker).map_err(|source| failed(marker, source))?;
        Ok(exported)
    }
}

/// Reads all files in `root` as keys with `prefix`. Also checks that the largest is within the cluster's size
/// limit.
pub async fn read(client: &KvClient, root: &Path, prefix: &[u8]) -> Result<Rows<'static>, Error> {
    ensure_separator(prefix)?;
    let directory = Directory::open(root)?;
    if directory.handle.symlink_metadata(UNFINISHED).is_ok() {
        return Err(DirectoryError::Unfinished { path: root.to_owned() }.into());
    }
    let size = |row: &KeyValue| 2 * row.key.len() + row.value.len();
    let too_large =
        |row: &KeyValue| DirectoryError::TooLarge { path: root.join(path_of(&row.key[prefix.len()..])) };
    let (mut names, mut rows, mut largest) = (Names::default(), Spool::default(), None);
    for path in directory.files()? {
        let name = path.as_os_str().as_bytes();
        let key = Bytes::from([prefix, name].concat());
        names.add(name).map_err(|reason| DirectoryError::Unfit { key: printable::bytes(&key), reason })?;
        let row = KeyValue { key, value: directory.read(&path)?, ..KeyValue::default() };
        if size(&row) > REQUEST_CEILING_BYTES {
            return Err(too_large(&row).into());
        }
        rows.push(0, &row)?;
        largest = largest.into_iter().chain([row]).max_by_key(size);
    }
    let largest = largest.ok_or_else(|| DirectoryError::Empty { path: root.to_owned() })?;
    if is_too_large(client, largest.clone()).await {
        return Err(too_large(&largest).into());
    }
    Rows::of_spool(rows, Revision(0))
}

/// Refuses a prefix such as `config`, with which the file `a` would be the key `configa`.
fn ensure_separator(prefix: &[u8]) -> Result<(), DirectoryError> {
    if longer_names(prefix).is_empty() { Ok(()) } else { Err(DirectoryError::NoSeparator) }
}

fn path_of(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}

/// An open directory. All paths are relative to it.
struct Directory<'p> {
    handle: Dir,
    root: &'p Path,
}

impl<'p> Directory<'p> {
    fn open(root: &'p Path) -> Result<Self, DirectoryError> {
        let handle = Dir::open_ambient_dir(root, cap_std::ambient_authority());
        Ok(Self {
            handle: handle.map_err(|source| DirectoryError::Unreadable { path: root.to_owned(), source })?,
            root,
        })
    }

    fn unreadable(&self, path: &Path, source: io::Error) -> DirectoryError {
        DirectoryError::Unreadable { path: self.root.join(path), source }
    }

    /// Lists the files at any depth. Fails at anything that is neither a regular file nor a folder.
    fn files(&self) -> Result<BTreeSet<PathBuf>, DirectoryError> {
        let (mut files, mut folders) = (BTreeSet::new(), vec![PathBuf::new()]);
        while let Some(folder) = folders.pop() {
            let unreadable = |source| self.unreadable(&folder, source);
            for entry in self.handle.read_dir(Path::new(".").join(&folder)).map_err(unreadable)? {
                let entry = entry.map_err(unreadable)?;
                let path = folder.join(entry.file_name());
                if is_reserved(entry.file_name().as_bytes()) {
                    continue;
                }
                // Some file systems leave the type out of a listing, so ask for the metadata. It follows no
                // link.
                match entry.metadata().map_err(|source| self.unreadable(&path, source))?.file_type() {
                    kind if kind.is_dir() => folders.push(path),
                    kind if kind.is_file() => drop(files.insert(path)),
                    _ => return Err(DirectoryError::Irregular { path: self.root.join(path) }),
                }
            }
        }
        Ok(files)
    }

    /// Reads a file, but only one byte more than any value can have.
    fn read(&self, path: &Path) -> Result<Bytes, DirectoryError> {
        let mut bytes = Vec::new();
        let read =
            |file: cap_std::fs::File| file.take(REQUEST_CEILING_BYTES as u64 + 1).read_to_end(&mut bytes);
        self.handle.open(path).and_then(read).map_err(|source| self.unreadable(path, source))?;
        Ok(bytes.into())
    }

    fn create_folder(&self, path: &Path) -> io::Result<()> {
        self.handle.create_dir_with(path, DirBuilder::new().recursive(true).mode(0o700))
    }

    /// Deletes a file, and the folders that are empty without it.
    fn delete(&self, path: &Path) -> io::Result<()> {
        self.handle.remove_file(path)?;
        path.ancestors().skip(1).try_for_each(|folder| self.handle.remove_dir(folder)).ok();
        Ok(())
    }

    /// Gives a file its content in one step. An existing file keeps its mode, which git tracks.
    fn replace(&self, path: &Path, value: &[u8]) -> io::Result<()> {
        let draft = Path::new(UNFINISHED).join("draft");
        // An interrupted export may have left a draft.
        self.handle.remove_file(&draft).ok();
        let mut file =
            self.handle.open_with(&draft, OpenOptions::new().write(true).create_new(true).mode(0o600))?;
        file.write_all(value)?;
        match self.handle.symlink_metadata(path) {
            Ok(old) if old.is_dir() => self.delete_empty_folders(path)?,
            Ok(old) => file.set_permissions(old.permissions())?,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.create_folder(&Path::new(".").join(path.parent().expect("a file has a name")))?;
            }
            Err(error) => return Err(error),
        }
        self.handle.rename(draft, &self.handle, path)
    }

    /// Deletes a folder that contains only folders, and fails if it contains anything else.
    fn delete_empty_folders(&self, path: &Path) -> io::Result<()> {
        for entry in self.handle.read_dir(path)? {
            let entry = entry?;
            if entry.metadata()?.is_dir() && !is_reserved(entry.file_name().as_bytes()) {
                self.delete_empty_folders(&path.join(entry.file_name()))?;
            }
        }
        self.handle.remove_dir(path)
    }
}
