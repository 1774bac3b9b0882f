//! Temporary files for a merge sort. Each file holds keys and their encoded rows, sorted by key.
//!
//! A record consists of the key's length (u32), the row's length (u32), a CRC32C of key and row, the key, and
//! the row. A delete has an empty row.
//!
//! # Invariants
//!
//! The files have no names, so they disappear however the command ends. For an encrypted backup chain, the
//! files are encrypted with a secret that exists only in memory. Their data then cannot be recovered from
//! freed disk blocks either.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;

use age::stream::StreamWriter;
use age::{Decryptor, Encryptor, Identity, Recipient, pq};

use crate::error::Error;

/// A longer record is corrupt. One record of an undo holds up to three values of a key, and a diff's holds
/// two.
const RECORD_MAX_BYTES: usize = 4 * aspen_model::limits::ENTRY_MAX_BYTES;

/// The default directory for large temporary files. `/tmp` is avoided because it is often held in memory.
const LARGE_TEMPORARY_DIRECTORY: &str = "/var/tmp";

/// The buffer size of each open temporary file. It equals the chunk size of the age encryption format.
const SCRATCH_BUFFER_BYTES: usize = 64 * 1024;

/// Creates a temporary file without a name, so that only this process can access it. Returns the directory
/// that holds the file, and the file.
pub fn temporary_file() -> Result<(PathBuf, File), Error> {
    if std::env::var_os("TMPDIR").is_none()
        && let Ok(file) = tempfile::tempfile_in(LARGE_TEMPORARY_DIRECTORY)
    {
        return Ok((LARGE_TEMPORARY_DIRECTORY.into(), file));
    }
    let directory = std::env::temp_dir();
    match tempfile::tempfile_in(&directory) {
        Ok(file) => Ok((directory, file)),
        Err(source) => Err(Error::TemporaryFile { directory, source }),
    }
}

/// Creates temporary files in one directory, and holds the key that encrypts them, if any.
#[derive(Clone)]
pub struct Scratch {
    directory: PathBuf,
    key: Option<Rc<pq::Identity>>,
}

impl Scratch {
    pub fn plain() -> Result<Self, Error> {
        Ok(Self { directory: temporary_file()?.0, key: None })
    }

    pub fn encrypted() -> Result<Self, Error> {
        Ok(Self { key: Some(Rc::new(pq::Identity::generate())), ..Self::plain()? })
    }

    pub fn failed(&self, source: io::Error) -> Error {
        Error::TemporaryFile { directory: self.directory.clone(), source }
    }

    pub fn create(&self) -> io::Result<RunWriter> {
        // Put a buffer between the encryption and the file. The age library then writes its header into
        // memory, which cannot fail. This matters because age would report an I/O error at that point only as
        // unreadable debug text.
        let file = BufWriter::with_capacity(SCRATCH_BUFFER_BYTES, tempfile::tempfile_in(&self.directory)?);
        let output = match &self.key {
            None => Output::Plain(file),
            Some(key) => {
                let recipient: &dyn Recipient = &key.to_public();
                let encryptor =
                    Encryptor::with_recipients([recipient].into_iter()).map_err(io::Error::other)?;
                Output::Encrypted(encryptor.wrap_output(file)?)
            }
        };
        Ok(RunWriter { output, key: self.key.clone(), records: 0, bytes: 0 })
    }
}

enum Output {
    Plain(BufWriter<File>),
    Encrypted(StreamWriter<BufWriter<File>>),
}

pub struct RunWriter {
    output: Output,
    key: Option<Rc<pq::Identity>>,
    records: u64,
    bytes: u64,
}

impl RunWriter {
    pub fn push(&mut self, key: &[u8], row: &[u8]) -> io::Result<()> {
        let out: &mut dyn Write = match &mut self.output {
            Output::Plain(out) => out,
            Output::Encrypted(out) => out,
        };
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("keys and rows are far below 4 GiB");
        let head = [length(key), length(row), checksum(key, row)].map(u32::to_le_bytes);
        self.records += 1;
        self.bytes += row.len() as u64;
        [head.as_flattened(), key, row].into_iter().try_for_each(|bytes| out.write_all(bytes))
    }

    pub fn finish(self) -> io::Result<Run> {
        let file = match self.output {
            Output::Plain(out) => out.into_inner()?,
            Output::Encrypted(out) => out.finish()?.into_inner()?,
        };
        Ok(Run { file: Rc::new(file), key: self.key, records: self.records, bytes: self.bytes })
    }
}

/// A completely written temporary file of keys and rows, sorted by key. It can be read any number of times.
pub struct Run {
    file: Rc<File>,
    key: Option<Rc<pq::Identity>>,
    pub records: u64,
    /// The total size of the rows.
    pub bytes: u64,
}

impl Run {
    pub fn open(&self) -> io::Result<RunReader> {
        let stored =
            BufReader::with_capacity(SCRATCH_BUFFER_BYTES, FileCursor { file: self.file.clone(), offset: 0 });
        let input = match &self.key {
            None => Box::new(stored),
            Some(key) => decrypt(stored, &**key).map_err(io::Error::other)?,
        };
        let mut reader = RunReader { input, left: self.records, key: None, row_bytes: 0, checksum: 0 };
        reader.read_key().map(|()| reader)
    }
}

fn decrypt(stored: impl BufRead + 'static, key: &dyn Identity) -> Result<Box<dyn Read>, age::DecryptError> {
    Ok(Box::new(Decryptor::new_buffered(stored)?.decrypt([key].into_iter())?))
}

struct FileCursor {
    file: Rc<File>,
    offset: u64,
}

impl Read for FileCursor {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.file.read_at(buffer, self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Reads a sorted temporary file. It holds the next key in memory, but reads that key's row only when `pop`
/// is called.
pub struct RunReader {
    input: Box<dyn Read>,
    left: u64,
    key: Option<Vec<u8>>,
    row_bytes: u32,
    checksum: u32,
}

impl RunReader {
    pub fn peek(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Removes and returns the next key and its row, or `None` at the end of the file. Fails if their
    /// checksum is wrong.
    pub fn pop(&mut self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let Some(key) = self.key.take() else { return Ok(None) };
        let row = self.read(self.row_bytes)?;
        if checksum(&key, &row) != self.checksum {
            return Err(corrupt());
        }
        self.read_key().map(|()| Some((key, row)))
    }

    fn read_key(&mut self) -> io::Result<()> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(()) };
        let mut head = [[0; 4]; 3];
        self.input.read_exact(head.as_flattened_mut())?;
        let [key_bytes, row_bytes, checksum] = head.map(u32::from_le_bytes);
        self.key = Some(self.read(key_bytes)?);
        (self.left, self.row_bytes, self.checksum) = (left, row_bytes, checksum);
        Ok(())
    }

    fn read(&mut self, length: u32) -> io::Result<Vec<u8>> {
        if length as usize > RECORD_MAX_BYTES {
            return Err(corrupt());
        }
        let mut bytes = vec![0; length as usize];
        self.input.read_exact(&mut bytes).map(|()| bytes)
    }
}

fn checksum(key: &[u8], row: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(key), row)
}

fn corrupt() -> io::Error {
    io::Error::other("a temporary file is corrupt")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn record_with_three_of_the_largest_values_is_read_back() {
        let row = vec![7; 3 * aspen_model::limits::REQUEST_CEILING_BYTES];
        let mut writer = Scratch::plain().unwrap().create().unwrap();
        writer.push(b"key", &row).unwrap();
        assert!(writer.finish().unwrap().open().unwrap().pop().unwrap().unwrap().1 == row);
    }

    #[test]
    fn temporary_files_have_no_name_hide_an_encrypted_chain_and_detect_corruption() {
        for (scratch, is_readable) in [(Scratch::plain(), true), (Scratch::encrypted(), false)] {
            let mut writer = scratch.unwrap().create().unwrap();
            writer.push(b"secret key", b"secret row").unwrap();
            let (run, mut stored) = (writer.finish().unwrap(), Vec::new());
            FileCursor { file: run.file.clone(), offset: 0 }.read_to_end(&mut stored).unwrap();
            assert_eq!(stored.windows(6).any(|bytes| bytes == b"secret"), is_readable);
            assert_eq!(run.file.metadata().unwrap().nlink(), 0);
            assert_eq!(run.open().unwrap().pop().unwrap().unwrap().1, b"secret row");
            run.file.write_all_at(&[!stored.pop().unwrap()], stored.len() as u64).unwrap();
            assert!(run.open().and_then(|mut reader| reader.pop()).is_err());
        }
    }
}
