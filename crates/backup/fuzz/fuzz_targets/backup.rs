//! Feeds `entry::backup`.
#![no_main]

use rkv_backup::{names, object, time};

#[path = "../entry.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::backup(data));
