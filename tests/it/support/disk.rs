//! Disks of a size of our choice, and disks that hang. Both take root to mount. Without it the tests that
//! need them say that they were skipped.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::skipped;

/// A file that takes room from the node.
const FILLER: &str = "filler";

/// A file system in memory, unmounted when dropped.
pub struct Disk {
    path: PathBuf,
}

impl Disk {
    /// Mounts one at a new directory. Absent, after a line that says so, where this is not permitted.
    pub fn mount(path: &Path, options: &str, test: &str) -> Option<Self> {
        fs::create_dir_all(path).expect("a directory can be made");
        match mount(path, &["-t", "tmpfs", "-o", options, "tmpfs"]) {
            Ok(()) => Some(Self { path: path.to_owned() }),
            Err(reason) => {
                skipped(test, &format!("no file system can be mounted: {reason}"));
                None
            }
        }
    }

    /// Mounts it again, with other options.
    pub fn remount(&self, options: &str) {
        let options = format!("remount,{options}");
        mount(&self.path, &["-o", &options]).expect("what was mounted can be mounted again");
    }

    /// Takes all room but so many bytes, as something else on the same disk would.
    pub fn fill_up_to(&self, left: u64) {
        let mut file = File::options().append(true).create(true).open(self.path.join(FILLER)).unwrap();
        let piece = vec![7; 1 << 20];
        loop {
            let more = usize::try_from(self.free_bytes().saturating_sub(left)).expect("the disk is small");
            // The node takes room meanwhile, so the last bytes may not be there any more. Stop after the last
            // piece, so as not to take the spare room that the node then frees.
            if file.write_all(&piece[..more.min(piece.len())]).is_err() || more <= piece.len() {
                return;
            }
        }
    }

    /// Gives back what was taken by [`Self::fill_up_to`].
    pub fn empty(&self) {
        fs::remove_file(self.path.join(FILLER)).expect("the disk was filled");
    }

    /// Bytes that are free.
    pub fn free_bytes(&self) -> u64 {
        let output = Command::new("df").args(["--output=avail", "-B1"]).arg(&self.path).output();
        let text = String::from_utf8(output.expect("df runs").stdout).expect("df answers in text");
        text.lines().nth(1).and_then(|line| line.trim().parse().ok()).expect("df answers with a number")
    }
}

/// An ext4 file system in a file, which can be frozen: whoever writes to it, makes a file longer or opens one
/// for writing then hangs, and cannot even be killed. Unmounted when dropped.
pub struct FreezableDisk {
    path: PathBuf,
}

impl FreezableDisk {
    /// Mounts one at a new directory. Absent, after a line that says so, where this is not permitted.
    pub fn mount(path: &Path, test: &str) -> Option<Self> {
        const BYTES: u64 = 512 * 1024 * 1024;
        fs::create_dir_all(path).expect("a directory can be made");
        let image = path.with_extension("ext4");
        let made = File::create(&image).and_then(|file| file.set_len(BYTES));
        made.expect("a file with a hole takes no room");
        let image = image.to_str().expect("temporary directories have names in UTF-8");
        let mounted = run(Command::new("mkfs.ext4").args(["-q", "-F", image]))
            .and_then(|()| mount(path, &["-t", "ext4", "-o", "loop", image]));
        match mounted {
            Ok(()) => Some(Self { path: path.to_owned() }),
            Err(reason) => {
                skipped(test, &format!("no file system can be mounted from a file: {reason}"));
                None
            }
        }
    }

    /// Has all writes hang until the answer is dropped. Make it after the nodes, so that a test which fails
    /// thaws the disk before it waits for their end.
    pub fn freeze(&self) -> Frozen {
        // It waits for the end of its input, which comes with the end of this process at the latest. The trap
        // also thaws the disk when nextest ends a hanging test, by a signal to its whole process group.
        let script = r#"trap 'fsfreeze -u "$0"' EXIT; fsfreeze -f "$0" && echo frozen && read"#;
        let mut command = Command::new("bash");
        command.args(["-c", script]).arg(&self.path).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut keeper = command.spawn().expect("bash runs");
        let mut said = [0; 6];
        let output = keeper.stdout.as_mut().expect("its output is taken");
        output.read_exact(&mut said).expect("ext4 can be frozen");
        Frozen(keeper)
    }
}

impl Drop for FreezableDisk {
    fn drop(&mut self) {
        unmount(&self.path);
    }
}

/// A frozen disk, thawed when dropped.
pub struct Frozen(Child);

impl Drop for Frozen {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        self.0.wait().ok();
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        unmount(&self.path);
    }
}

/// Unmounts also while a process still uses the file system.
fn unmount(path: &Path) {
    Command::new("umount").arg("-l").arg(path).status().ok();
}

fn mount(path: &Path, arguments: &[&str]) -> Result<(), String> {
    run(Command::new("mount").args(arguments).arg(path))
}

fn run(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
}
