#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| aspen_node::fuzz::feed("export_file", input));
