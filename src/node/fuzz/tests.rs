//! Replays the fuzz corpus.

use std::collections::BTreeSet;
use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use super::*;

/// If this variable is set, seeds that differ from the corpus are written to it, instead of failing the test.
const WRITE_SEEDS: &str = "ASPEN_WRITE_SEEDS";

/// The prefix of the seeds' file names in the corpus.
const SEED: &str = "seed-";

fn fuzz() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz")
}

/// Returns the name and the bytes of each input: the files in the target's directory, and the lines of its
/// pack.
fn corpus(target: &Target) -> Vec<(String, Vec<u8>)> {
    let dir = fuzz().join("corpus").join(target.name);
    let mut inputs = Vec::new();
    for file in fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
        let file = file.unwrap();
        inputs.push((file.file_name().into_string().unwrap(), fs::read(file.path()).unwrap()));
    }
    inputs.sort();
    let pack = dir.with_extension("base64");
    if pack.exists() {
        for (index, line) in fs::read_to_string(&pack).unwrap().lines().enumerate() {
            let input = data_encoding::BASE64.decode(line.as_bytes()).unwrap();
            inputs.push((format!("line {} of {}", index + 1, pack.display()), input));
        }
    }
    inputs
}

#[test]
fn every_input_of_the_corpus_keeps_the_properties() {
    let mut failures = Vec::new();
    for target in TARGETS {
        let inputs = corpus(target);
        assert!(!inputs.is_empty(), "{} has no corpus", target.name);
        for (name, input) in inputs {
            match catch_unwind(|| target.check(&input)) {
                Ok(false) if name.starts_with(SEED) => failures.push(format!(
                    "{} refuses {name}, which was a real encoding: is what it stands for still readable?",
                    target.name
                )),
                Ok(_) => {}
                Err(_) => failures.push(format!("{} fails with {name}", target.name)),
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
#[should_panic = "greedy held 1000000 bytes for an input of 100"]
fn target_that_allocates_out_of_proportion_fails() {
    let feed = |input: &[u8]| std::hint::black_box(input.repeat(10_000)).is_empty();
    target("greedy", feed, Vec::new).check(&[0; 100]);
}

#[test]
fn seeds_in_the_corpus_are_what_is_encoded_today() {
    for target in TARGETS {
        let dir = fuzz().join("corpus").join(target.name);
        for (name, bytes) in (target.seeds)() {
            let file = dir.join(format!("{SEED}{name}"));
            if fs::read(&file).is_ok_and(|there| there == bytes) {
                continue;
            }
            if std::env::var_os(WRITE_SEEDS).is_some() {
                fs::create_dir_all(&dir).unwrap();
                fs::write(&file, bytes).unwrap();
                continue;
            }
            panic!(
                "{} is another one than is encoded today. If the encoding may change, keep that file under \
                 another name that begins with '{SEED}', so that it stays readable, and run with {WRITE_SEEDS}=1",
                file.display()
            );
        }
    }
}

#[test]
fn every_target_has_its_program() {
    let manifest = fs::read_to_string(fuzz().join("Cargo.toml")).unwrap();
    let programs: BTreeSet<String> = fs::read_dir(fuzz().join("fuzz_targets"))
        .unwrap()
        .map(|file| file.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned())
        .collect();
    let names: BTreeSet<String> = TARGETS.iter().map(|target| target.name.to_owned()).collect();
    assert_eq!(programs, names, "fuzz/fuzz_targets and TARGETS name the same");
    for name in &names {
        let text = fs::read_to_string(fuzz().join("fuzz_targets").join(format!("{name}.rs"))).unwrap();
        assert!(text.contains(&format!("feed(\"{name}\", input)")), "{name} feeds another target");
        assert!(manifest.contains(&format!("path = \"fuzz_targets/{name}.rs\"")), "{name} is not built");
    }
}

/// The corpus must stay small, because every checkout has it.
#[test]
fn corpus_is_small() {
    let bytes: usize = TARGETS.iter().flat_map(corpus).map(|(_, input)| input.len()).sum();
    assert!(bytes <= 512 * 1024, "the corpus has {bytes} bytes: minimise it with scripts/fuzz.sh --minimise");
}
