//! Opens a backup for reading from a file, a pipe or an S3 object. The backup is decrypted and unzipped as
//! needed.
//!
//! Only these things are copied to disk:
//!
//! - A pipe that must be read more than once.
//! - A zip archive or an etcd snapshot, unless it is already an unencrypted regular file.
//! - The content of a zip archive.
//! - The backup to which an etcd snapshot is converted when it is first opened.

mod etcd_snapshot;
mod pipe;
mod zip;

use std::cell::OnceCell;
use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read, Seek};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use aspen_store::copies::backup::BackupDecoder;
use aspen_store::copies::etcd_snapshot::{Checksum, is_snapshot};
use indicatif::ProgressBar;

use self::etcd_snapshot::Converted;
use self::pipe::Pipe;
use super::destination::Destination;
use super::encryption::{HEADER_MAX_BYTES, Identities, is_encrypted};
use super::s3::Download;
use crate::access::{Access, S3Settings};
use crate::error::Error;
use crate::error::storage::StorageError;
use crate::progress::styled;
use crate::scratch::temporary_file;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// A backup in a file, a pipe or an S3 object. It can be opened for reading any number of times, unless
/// `read_once` was called. Each `open` invalidates the readers that earlier calls returned.
#[derive(Default)]
pub struct Source {
    path: PathBuf,
    identities: Identities,
    s3: S3Settings,
    etcd_checksum: Checksum,
    is_read_once: bool,
    pipe: OnceCell<Pipe>,
    unzipped: OnceCell<File>,
    converted: OnceCell<Converted>,
    generator: Option<Generator>,
}

/// Opens a backup that is computed on demand instead of stored.
type Generator = Box<dyn Fn() -> io::Result<Box<dyn Read>>>;

/// A stream whose first bytes were read ahead to detect its format.
struct Input {
    start: Vec<u8>,
    rest: Box<dyn Read>,
    /// The regular file that holds exactly the bytes of this stream, if there is one.
    file: Option<File>,
}

impl Input {
    fn new(mut rest: impl Read + 'static) -> io::Result<Self> {
        let mut start = Vec::new();
        rest.by_ref().take(HEADER_MAX_BYTES as u64).read_to_end(&mut start)?;
        Ok(Self { start, rest: Box::new(rest), file: None })
    }

    fn of_file(mut file: &File) -> io::Result<Self> {
        file.rewind()?;
        Ok(Self { file: Some(file.try_clone()?), ..Self::new(file.try_clone()?)? })
    }

    fn into_reader(self) -> Box<dyn Read> {
        Box::new(io::Cursor::new(self.start).chain(self.rest))
    }
}

impl Source {
    pub fn new(path: &Path, args: &Access) -> Result<Self, Error> {
        Ok(Self {
            path: path.to_owned(),
            identities: Identities::read(&args.identity)?,
            s3: args.s3.clone(),
            etcd_checksum: args.etcd_checksum,
            ..Self::default()
        })
    }

    /// Creates a source whose backup is computed by `generator` each time it is opened. `path` names the
    /// input of that computation, such as a backup chain.
    pub fn generated(path: &Path, generator: Generator) -> Self {
        Self { path: path.to_owned(), generator: Some(generator), ..Self::default() }
    }

    /// Declares that the source is opened only once, so that a pipe needs no copy.
    pub fn read_once(self) -> Self {
        Self { is_read_once: true, ..self }
    }

    /// The file or the URL, as the user gave it.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns a reader of the decrypted, unzipped backup. Reads block, and [`read_error`] converts their
    /// errors.
    pub fn open(&self) -> Result<Box<dyn Read>, Error> {
        let failed = |error| read_error(&self.path, error);
        if let Some(generator) = &self.generator {
            return generator().map_err(failed);
        }
        if let Some(converted) = self.converted() {
            return Ok(Box::new(converted.open().map_err(failed)?));
        }
        let (plain, unzipped) = self.open_plain()?;
        if !is_snapshot(&plain.start) {
            if let Some(file) = unzipped {
                self.unzipped.get_or_init(|| file);
            }
            return Ok(plain.into_reader());
        }
        let converted = Converted::new(&self.path, self.as_file(plain)?, self.etcd_checksum)?;
        Ok(Box::new(self.converted.get_or_init(|| converted).open().map_err(failed)?))
    }

    /// Returns the backup that an etcd snapshot was converted to. It is `None` if the source is not an etcd
    /// snapshot, or has not been opened yet.
    pub fn converted(&self) -> Option<&Converted> {
        self.converted.get()
    }

    /// Opens the decrypted and unzipped content. Also returns the unzipped file, if this call has created
    /// one.
    fn open_plain(&self) -> Result<(Input, Option<File>), Error> {
        let open =
            |file: &File| self.decrypt(Input::of_file(file).map_err(|error| read_error(&self.path, error))?);
        if let Some(unzipped) = self.unzipped.get() {
            return Ok((open(unzipped)?, None));
        }
        let input = self.decrypt(self.open_stored()?)?;
        if input.start.starts_with(&GZIP_MAGIC) {
            return Err(StorageError::Gzip { path: self.path.clone() }.into());
        }
        if !zip::is_archive(&input.start) {
            return Ok((input, None));
        }
        let unzipped = zip::read_backup(&self.path, self.as_file(input)?, |content, bytes| {
            let mut start = Vec::new();
            content
                .take(HEADER_MAX_BYTES as u64)
                .read_to_end(&mut start)
                .map_err(|error| read_error(&self.path, error))?;
            self.ensure_known(&start)?;
            self.copy("unzip", &mut start.as_slice().chain(content), bytes)
        })?;
        Ok((open(&unzipped)?, Some(unzipped)))
    }

    /// Fails unless a zipped file looks like a backup, an etcd snapshot or an encrypted file, judging by its
    /// first bytes in `start`. The check avoids unzipping all of a file that cannot be used.
    fn ensure_known(&self, start: &[u8]) -> Result<(), Error> {
        if is_snapshot(start) || is_encrypted(&self.path, start)? {
            return Ok(());
        }
        let mut decoder = BackupDecoder::default();
        decoder.feed(start);
        decoder.next_part().map(drop).map_err(|source| Error::BadBackup { path: self.path.clone(), source })
    }

    fn open_stored(&self) -> Result<Input, Error> {
        let failed = |error| read_error(&self.path, error);
        if let Some(pipe) = self.pipe.get() {
            return Input::new(pipe.reader()).map_err(failed);
        }
        if self.path.as_os_str() == "-" {
            return self.open_file(io::stdin().as_fd().try_clone_to_owned().map_err(failed)?.into());
        }
        match Destination::new(&self.path, &self.s3)? {
            Destination::File(path) => self.open_file(File::open(path).map_err(failed)?),
            Destination::Object(object) if object.is_directory() => {
                Err(StorageError::Directory { path: self.path.clone() }.into())
            }
            Destination::Object(object) => Download::start(object).and_then(Input::new).map_err(failed),
        }
    }

    fn open_file(&self, file: File) -> Result<Input, Error> {
        let failed = |error| read_error(&self.path, error);
        if file.metadata().map_err(failed)?.is_file() {
            return Input::of_file(&file).map_err(failed);
        }
        let no_input = |reason| Err(StorageError::NoInput { path: self.path.clone(), reason }.into());
        if file.is_terminal() {
            return no_input("it is a terminal");
        }
        let input = if self.is_read_once {
            Input::new(file)
        } else {
            let pipe = Pipe::new(file)?;
            Input::new(self.pipe.get_or_init(|| pipe).reader())
        };
        let input = input.map_err(failed)?;
        if input.start.is_empty() { no_input("the pipe is empty") } else { Ok(input) }
    }

    fn decrypt(&self, input: Input) -> Result<Input, Error> {
        if !is_encrypted(&self.path, &input.start)? {
            return Ok(input);
        }
        let plain = self.identities.decrypt(&self.path, BufReader::new(input.into_reader()))?;
        Input::new(plain).map_err(|error| read_error(&self.path, error))
    }

    /// Returns the input as a regular file, and copies it to a temporary file if it is not one. Zip archives
    /// and etcd snapshots need random access.
    fn as_file(&self, mut input: Input) -> Result<File, Error> {
        input.file.take().map_or_else(|| self.copy("read", &mut input.into_reader(), 0), Ok)
    }

    /// Copies `from` to a temporary file. `from` is known to have at least `min_bytes`. If the disk has less
    /// free space than that, the copy fails at once. This avoids filling a disk that a node may be using too.
    fn copy(&self, what: &'static str, from: &mut dyn Read, min_bytes: u64) -> Result<File, Error> {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        let (directory, mut copy) = temporary_file()?;
        let disk = rustix::fs::fstatvfs(&copy);
        if disk.is_ok_and(|disk| disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < min_bytes)
        {
            let source = io::Error::other(format!("it has no space for {}", bytesize::ByteSize(min_bytes)));
            return Err(Error::TemporaryFile { directory, source });
        }
        let bar = styled(ProgressBar::no_length(), what, "{prefix:8} {bytes}");
        match io::copy(&mut bar.wrap_read(from), &mut copy) {
            Ok(_) => Ok(copy),
            Err(source) if matches!(source.kind(), StorageFull | QuotaExceeded | FileTooLarge) => {
                Err(Error::TemporaryFile { directory, source })
            }
            Err(error) => Err(read_error(&self.path, error)),
        }
    }
}

/// Converts an I/O error from reading the backup at `path` into a specific `Error`. An `Error` or
/// `StorageError` inside it, such as an S3 failure, is unwrapped. Invalid or truncated data, for example from
/// a failed decryption, is reported as a corrupt file. Anything else is reported as a failure to read the
/// file.
pub fn read_error(path: &Path, error: io::Error) -> Error {
    let path = path.to_owned();
    let error = match error.downcast::<Error>() {
        Ok(error) => return error,
        Err(error) => error,
    };
    match error.downcast::<StorageError>() {
        Ok(error) => error.into(),
        Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
            StorageError::Corrupt { path, reason: error.to_string() }.into()
        }
        Err(source) => Error::BackupInput { path, source },
    }
}
