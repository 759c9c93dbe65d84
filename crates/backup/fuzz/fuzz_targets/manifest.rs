//! Feeds the parser of a snapshot backup's manifest.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    rkv_cli::fuzz_manifest(data);
});
