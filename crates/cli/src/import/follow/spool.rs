//! A queue of bytes in unnamed temporary files. A source disconnects a replica that reads slowly,
//! so the stream is received at once and waits here.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The size from which a new file is started, so that the space of the old one can be freed.
const SEGMENT_BYTES: u64 = 16 << 20;
/// Maximum number of files, which is below the usual limit on open files.
const MAX_SEGMENTS: usize = 900;

struct Segment {
    file: File,
    written: u64,
    read: u64,
}

/// The bytes that have been received but not yet read.
#[derive(Default)]
pub(super) struct Spool(VecDeque<Segment>);

impl Spool {
    /// Appends bytes. Fails if the disk or the spool is full.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(last) = self.0.back_mut().filter(|it| it.written < SEGMENT_BYTES) {
            last.file.write_all_at(bytes, last.written)?;
            last.written += bytes.len() as u64;
            return Ok(());
        } else if self.0.len() >= MAX_SEGMENTS {
            return Err(io::Error::other("the target is too far behind"));
        }
        self.0.push_back(Segment {
            file: tempfile::tempfile()?,
            written: 0,
            read: 0,
        });
        self.write(bytes)
    }

    /// Removes and returns up to `max_bytes`, which are none only if the spool is empty.
    pub(super) fn read(&mut self, max_bytes: u64) -> io::Result<Vec<u8>> {
        let Some(first) = self.0.front_mut() else {
            return Ok(Vec::new());
        };
        let mut bytes = vec![0; max_bytes.min(first.written - first.read) as usize];
        first.file.read_exact_at(&mut bytes, first.read)?;
        first.read += bytes.len() as u64;
        if first.read == first.written && first.written >= SEGMENT_BYTES {
            self.0.pop_front();
        }
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_keep_their_order_and_read_segments_are_freed() {
        let (mut spool, length) = (Spool::default(), SEGMENT_BYTES / 2 + 1);
        let blocks = [1, 2, 3].map(|byte| vec![byte; length as usize]);
        blocks.iter().for_each(|block| spool.write(block).unwrap());
        assert_eq!(spool.0.len(), 2);
        assert!(
            blocks
                .iter()
                .all(|block| spool.read(length).unwrap() == *block)
        );
        assert_eq!((spool.read(1).unwrap().len(), spool.0.len()), (0, 1));
    }
}
