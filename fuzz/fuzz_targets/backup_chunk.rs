#![no_main]

libfuzzer_sys::fuzz_target!(|input: &[u8]| aspen_node::fuzz::feed("backup_chunk", input));
