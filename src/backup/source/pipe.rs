//! Lets a pipe be read several times, by copying the bytes read from it to a temporary file.
//!
//! The pipe is read only as far as a reader asks. So an endless pipe that holds no backup is refused before
//! its copy fills the disk.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::rc::Rc;

use crate::error::Error;
use crate::scratch::temporary_file;

/// A reader of a pipe that can be read several times. Each reader has its own position.
pub(super) struct Pipe {
    shared: Rc<Shared>,
    position: u64,
}

struct Shared {
    input: File,
    copy: File,
    directory: PathBuf,
}

impl Pipe {
    pub(super) fn new(input: File) -> Result<Self, Error> {
        let (directory, copy) = temporary_file()?;
        Ok(Self { shared: Rc::new(Shared { input, copy, directory }), position: 0 })
    }

    /// Returns another reader of the same pipe, which begins at its start.
    pub(super) fn reader(&self) -> Self {
        Self { shared: self.shared.clone(), position: 0 }
    }
}

impl Read for Pipe {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let (mut input, copy) = (&self.shared.input, &self.shared.copy);
        let mut count = copy.read_at(buffer, self.position)?;
        if count == 0 {
            count = input.read(buffer)?;
            copy.write_all_at(&buffer[..count], self.position).map_err(|source| {
                io::Error::other(Error::TemporaryFile { directory: self.shared.directory.clone(), source })
            })?;
        }
        self.position += count as u64;
        Ok(count)
    }
}
