//! Replays the fuzz corpora, which hold past failures and inputs that reach rare branches. See
//! `fuzz/entry.rs` and `scripts/fuzz`.

use std::fs;
use std::path::Path;

#[path = "../../fuzz/entry.rs"]
mod entry;

fn replay(target: &str, entry: fn(&[u8])) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("fuzz/corpus")
        .join(target);
    let files = fs::read_dir(&directory).unwrap();
    let mut count = 0;
    for file in files {
        let file = file.unwrap().path();
        println!("{}", file.display()); // shown when it panics
        entry(&fs::read(&file).unwrap());
        count += 1;
    }
    assert!(count > 0, "no corpus in {}", directory.display());
}

#[test]
fn request_corpus_passes() {
    replay("requests", entry::requests);
}

#[test]
fn command_corpus_passes() {
    replay("commands", entry::commands);
}

#[test]
fn reply_corpus_passes() {
    replay("replies", entry::replies);
}
