//! Reads the files of chains from a local directory or from S3, decrypts them, and shows the progress. All calls block.

use std::collections::{BTreeSet, HashMap};
use std::fs::File;
use std::io::{BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use aspen_store::copies::backup::ChainId;
use futures::{StreamExt, stream};
use indicatif::ProgressBar;

use super::listing::{self, Chain};
use super::name::{self, ChangeFile, PREFIX};
use crate::access::{Access, S3Settings};
use crate::destination::Destination;
use crate::encryption::{HEADER_MAX_BYTES, Identities, is_encrypted};
use crate::error::Error;
use crate::error::chain::ChainError;
use crate::error::storage::StorageError;
use crate::location::Location;
use crate::retention::{self, Name};
use crate::s3::Download;
use crate::source::read_error;

/// Bytes of change files that are downloaded ahead. A larger file is read while it arrives.
const PREFETCH_MAX_BYTES: u64 = 16 * 1024 * 1024;

/// Change files that are downloaded ahead, over shared connections.
const PREFETCH_MAX_COUNT: usize = 512;

/// Downloads in flight. A day has thousands of small files, each of which takes a round trip.
const DOWNLOADS_MAX_COUNT: usize = 16;

/// Whether a location names chains: a directory, `DIRECTORY/chain-CLUSTER`, or one chain in a directory.
pub fn is_chain(path: &Path) -> bool {
    split(path).is_some()
}

/// Splits a location into its directory and the name prefix that selects chains in it.
fn split(path: &Path) -> Option<(PathBuf, &str)> {
    let is_directory = match Location::parse(path) {
        Ok(Location::Object { key, .. }) => key.is_empty() || key.ends_with('/'),
        Ok(Location::File(path)) if !path.is_file() => path.is_dir(),
        _ => return None,
    };
    if is_directory {
        return Some((path.to_owned(), ""));
    }
    let start = path.file_name()?.to_str()?;
    name::split_cluster(start).filter(|(_, rest)| !rest.contains('.'))?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    Some((parent.unwrap_or(Path::new(".")).to_owned(), start))
}

pub(super) struct Directory {
    path: PathBuf,
    is_remote: bool,
    /// The name prefix that selects chains. It is empty if the location is a directory.
    start: String,
    s3: S3Settings,
    identities: Identities,
    prefetched: HashMap<String, Vec<u8>>,
}

impl Directory {
    /// Lists the chains that `location` names.
    pub(super) fn list(location: &Path, args: &Access) -> Result<(Self, Vec<Chain>), Error> {
        let unknown = || ChainError::NoSuchChain { path: location.to_owned() };
        let (path, start) = split(location).ok_or_else(unknown)?;
        let identities = Identities::read(&args.identity)?;
        let mut chains = list_blocking(&path, &args.s3)?;
        chains.retain(|chain| name::stem(chain.id).starts_with(start));
        if chains.is_empty() && !start.is_empty() {
            return Err(unknown().into());
        }
        let is_remote = matches!(Location::parse(&path)?, Location::Object { .. });
        let start = start.to_owned();
        Ok((
            Self { path, is_remote, start, s3: args.s3.clone(), identities, prefetched: HashMap::new() },
            chains,
        ))
    }

    /// Like [`Self::list`], but fails unless there is at least one chain, and all chains are of one cluster.
    pub(super) fn of_one_cluster(location: &Path, args: &Access) -> Result<(Self, Vec<Chain>), Error> {
        let (directory, chains) = Self::list(location, args)?;
        let clusters: BTreeSet<_> = chains.iter().map(|chain| chain.id.cluster_id).collect();
        let choices =
            clusters.iter().map(|id| directory.path(&format!("{PREFIX}{id}")).display().to_string());
        match clusters.len() {
            0 => Err(StorageError::Directory { path: directory.path }.into()),
            1 => Ok((directory, chains)),
            _ => Err(ChainError::SeveralClusters { choices: choices.collect() }.into()),
        }
    }

    /// The backups with generated names that the location includes, the oldest first.
    pub(super) fn single_backups(&self) -> Result<Vec<Name>, StorageError> {
        let (path, s3) = (&self.path, &self.s3);
        let all = block_on(async || retention::list(&Destination::new(path, s3)?.into_directory()).await)?;
        let named = name::split_cluster(&self.start);
        let is_meant =
            |name: &Name| named.is_none_or(|(id, rest)| rest.is_empty() && name.cluster_id == Some(id));
        Ok(all.into_iter().map(|(name, _)| name).filter(is_meant).collect())
    }

    /// Whether a chain has lost its newest files since it was listed. That suggests that `--keep` is deleting the chain, because
    /// it deletes the newest files first.
    pub(super) fn is_expiring(&self, chain: &Chain) -> Result<bool, StorageError> {
        let now = list_blocking(&self.path, &self.s3)?;
        Ok(!now.iter().any(|other| other.id == chain.id && other.extent() >= chain.extent()))
    }

    /// Returns the path or S3 URL of the file with this name in the directory.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Downloads the first few of the files that will be opened next, unless they are already prefetched.
    pub(super) fn prefetch(&mut self, chain: ChainId, next: &[ChangeFile]) -> Result<(), StorageError> {
        if !self.is_remote || next.first().is_none_or(|file| self.prefetched.contains_key(&file.name(chain)))
        {
            return Ok(());
        }
        self.prefetched.clear();
        let files = next.iter().take(PREFETCH_MAX_COUNT).scan(PREFETCH_MAX_BYTES, |left, file| {
            *left = left.checked_sub(file.bytes)?;
            Some((file.name(chain), file.bytes))
        });
        let (path, s3, prefetched) = (&self.path, &self.s3, &mut self.prefetched);
        block_on(async move || {
            let Destination::Object(directory) = Destination::new(path, s3)?.into_directory() else {
                return Ok(());
            };
            let downloads = stream::iter(files).map(|(name, bytes)| {
                let object = directory.append(&name);
                async move { (name, Download::at_most(object, bytes).await) }
            });
            let mut downloads = downloads.buffered(DOWNLOADS_MAX_COUNT);
            while let Some((name, content)) = downloads.next().await {
                match content {
                    Ok(Some(content)) => drop(prefetched.insert(name, content)),
                    Err(error) if error.failure().is_some_and(|failure| failure.is_transient()) => {
                        return Err(error);
                    }
                    // Ignore a file that is too large or cannot be fetched, because it may never be needed. If it is needed,
                    // `open` requests it again.
                    Ok(None) | Err(_) => {}
                }
            }
            Ok(())
        })
    }

    /// Opens a file, and decrypts it if needed. The progress bar counts the bytes as they are stored.
    pub(super) fn open(&mut self, name: &str, bar: &ProgressBar) -> Result<Box<dyn Read>, Error> {
        let path = self.path(name);
        let failed = |error| read_error(&path, error);
        let stored: Box<dyn Read> = match self.prefetched.remove(name) {
            Some(content) => Box::new(Cursor::new(content)),
            None => match Destination::new(&path, &self.s3)? {
                Destination::File(path) => Box::new(File::open(path).map_err(failed)?),
                Destination::Object(object) => Box::new(Download::start(object).map_err(failed)?),
            },
        };
        let mut stored = BufReader::with_capacity(HEADER_MAX_BYTES, bar.wrap_read(stored));
        Ok(match is_encrypted(&path, stored.fill_buf().map_err(failed)?)? {
            true => Box::new(self.identities.decrypt(&path, stored)?),
            false => Box::new(stored),
        })
    }
}

fn list_blocking(path: &Path, s3: &S3Settings) -> Result<Vec<Chain>, StorageError> {
    block_on(async || listing::list(&Destination::new(path, s3)?.into_directory()).await)
}

/// Runs requests on a thread with its own runtime, because the caller blocks the command's runtime.
fn block_on<T: Send>(requests: impl AsyncFnOnce() -> T + Send) -> T {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("the process has one such runtime already").block_on(requests())
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
