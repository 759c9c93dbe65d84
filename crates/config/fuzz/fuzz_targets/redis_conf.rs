//! Feeds `entry::redis_conf`.
#![no_main]

use rkv_config::{Config, redis_conf};

#[path = "../entry.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::redis_conf(data));
