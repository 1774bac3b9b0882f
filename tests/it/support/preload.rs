//! Libraries for `LD_PRELOAD`, with which tests interfere with a node's system calls.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Compiles C source into a library in the directory, and returns the library's path.
pub fn build(dir: &Path, source: &str, flags: &[&str]) -> PathBuf {
    let (file, library) = (dir.join("preload.c"), dir.join("preload.so"));
    std::fs::write(&file, source).expect("the directory is writable");
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC"]).args(flags).arg("-o").args([&library, &file]);
    assert!(compiler.status().expect("a C compiler is installed").success());
    library
}
