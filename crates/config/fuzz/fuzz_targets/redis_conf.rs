//! Feeds `entry::redis_conf`.
#![no_main]

use rkv_config::{Config, User, keys, redis_conf};

#[allow(dead_code)]
#[path = "../entry.rs"]
mod entry;

libfuzzer_sys::fuzz_target!(|data: &[u8]| entry::redis_conf(data));
