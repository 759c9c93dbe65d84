//! The scripts that this node was told, by their digests: EVALSHA finds them here, or on another node.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_scripts::sha1_hex;
use xxhash_rust::xxh3::xxh3_64;

/// All scripts together take so much; beyond, the oldest are forgotten. Clients send those again.
const MOST_BYTES: usize = 64 << 20;

/// A script is short up to here.
const SHORT_BYTES: usize = 2 << 10;

/// The scripts that a node knows.
#[derive(Default)]
pub(crate) struct Library(Mutex<Known>);

#[derive(Default)]
struct Known {
    by_digest: BTreeMap<String, Bytes>,
    /// In the order in which they came.
    digests: VecDeque<String>,
    /// Hashes that are cheaper than digests: of what EVAL has been given before nothing more is computed.
    hashes: BTreeSet<u64>,
    bytes: usize,
}

impl Library {
    /// Keeps a script that was run.
    pub(crate) fn note(&self, source: &[u8]) {
        if self.0.lock().hashes.insert(xxh3_64(source)) {
            self.keep(source);
        }
    }

    /// Keeps a script, and returns its digest.
    pub(crate) fn keep(&self, source: &[u8]) -> String {
        let digest = sha1_hex(source);
        let mut known = self.0.lock();
        if !known.by_digest.contains_key(&digest) {
            known.bytes += source.len() + 200;
            let source = Bytes::copy_from_slice(source);
            known.by_digest.insert(digest.clone(), source);
            known.digests.push_back(digest.clone());
        }
        while known.bytes > MOST_BYTES
            && known.digests.len() > 1
            && let Some(oldest) = known.digests.pop_front()
            && let Some(source) = known.by_digest.remove(&oldest)
        {
            known.bytes -= source.len() + 200;
            known.hashes.remove(&xxh3_64(&source));
        }
        digest
    }

    /// The script of this digest, in any letter case.
    pub(crate) fn find(&self, digest: &[u8]) -> Option<Bytes> {
        let digest = str::from_utf8(digest).ok()?.to_ascii_lowercase();
        self.0.lock().by_digest.get(&digest).cloned()
    }

    /// The same of one that may be copied for each call of it that waits in a pipeline.
    #[inline(never)]
    pub(crate) fn find_short(&self, digest: &[u8]) -> Option<Bytes> {
        self.find(digest).filter(|text| text.len() <= SHORT_BYTES)
    }

    pub(crate) fn flush(&self) {
        *self.0.lock() = Known::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a client that sends ever new scripts fills the node's memory, or EVALSHA finds another script.
    #[test]
    fn scripts_are_found_by_their_digests_and_the_oldest_go() {
        let library = Library::default();
        let script = |size: usize| Bytes::from("-- ".to_owned() + &"x".repeat(size));
        let first = library.keep(&script(1));
        assert_eq!(
            library.find(first.to_uppercase().as_bytes()),
            Some(script(1))
        );
        assert_eq!(library.find_short(first.as_bytes()), Some(script(1)));
        let long = library.keep(&script(SHORT_BYTES));
        assert_eq!(library.find_short(long.as_bytes()), None);
        library.note(&script(2));
        assert_eq!(
            library.find(sha1_hex(&script(2)).as_bytes()),
            Some(script(2))
        );
        (0..5).for_each(|more| library.note(&script((15 << 20) + more)));
        assert_eq!(library.find(first.as_bytes()), None);
        library.note(&script(2));
        assert!(library.find(sha1_hex(&script(2)).as_bytes()).is_some());
        library.flush();
        assert_eq!(library.find(sha1_hex(&script(2)).as_bytes()), None);
    }
}
