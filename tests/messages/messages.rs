//! The messages in `src/model/messages` are those that `src/model/proto` describes. They are kept, so that a
//! build takes no compiler of protobuf. `ASPEN_WRITE_MESSAGES=1 cargo test --package aspen-messages` writes
//! them anew.

use std::fs;
use std::path::Path;

use prost::Message;

#[test]
fn messages_are_those_that_are_described() {
    let model = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../src/model");
    let mut compiler = protox::Compiler::new([model.join("proto")]).unwrap();
    let files = ["aspen.proto", "lock.proto", "election.proto", "health.proto"];
    compiler.include_source_info(true).include_imports(true).open_files(files).unwrap();
    let mut described = compiler.file_descriptor_set();
    let out = tempfile::tempdir().unwrap();
    let mut config = prost_build::Config::new();
    config.field_attribute(".aspen.Request.runs_twice", "#[cfg(feature = \"next-version\")]");
    // Few requests have a record, and all are moved often.
    config.boxed(".aspen.Request.audit");
    config.bytes(["."]).enable_type_names().out_dir(out.path()).compile_fds(described.clone()).unwrap();
    // For JSON, which has names where messages have numbers. It needs no comments.
    described.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(out.path().join("descriptors.bin"), described.encode_to_vec()).unwrap();
    for generated in fs::read_dir(out.path()).unwrap() {
        let generated = generated.unwrap().path();
        let kept = model.join("messages").join(generated.file_name().unwrap());
        if std::env::var_os("ASPEN_WRITE_MESSAGES").is_some() {
            fs::copy(&generated, &kept).unwrap();
        }
        let is_same = fs::read(&generated).unwrap() == fs::read(&kept).unwrap_or_default();
        assert!(is_same, "{} is not what proto/ describes: see the head of this file", kept.display());
    }
}
