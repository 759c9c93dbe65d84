//! Reusable memory for the large values of the memtables.
//!
//! A flush frees a whole memtable at once. The allocator would return much of that memory to the
//! system, and the next memtable would fault it in again. Values are therefore packed into blocks,
//! and a block is reused once no value refers to it. Memtables are dropped in order, so the oldest
//! block is the first to become free.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

const MAX_BLOCK_BYTES: u64 = 1 << 20;
const MIN_BLOCKS_PER_SEGMENT: u64 = 16;

/// A smaller value is not worth the reference to its block.
const MIN_VALUE_BYTES: usize = 768;

/// Limits the unused end of a block.
const MIN_VALUES_PER_BLOCK: usize = 8;

/// The blocks of one WAL.
pub(super) struct ValueBlocks {
    block_bytes: usize,
    /// The unused end of each block, oldest first.
    blocks: VecDeque<BytesMut>,
    /// Whether a block was started since the last [`ValueBlocks::shrink_if_idle`].
    is_busy: bool,
}

impl ValueBlocks {
    pub(super) fn new(segment_bytes: u64) -> ValueBlocks {
        ValueBlocks {
            block_bytes: (segment_bytes / MIN_BLOCKS_PER_SEGMENT).min(MAX_BLOCK_BYTES) as usize,
            blocks: VecDeque::new(),
            is_busy: false,
        }
    }

    /// Returns the size of all blocks, including the free ones.
    pub(super) fn bytes(&self) -> u64 {
        (self.blocks.len() * self.block_bytes) as u64
    }

    /// Returns whether `value` has a suitable size for [`ValueBlocks::pack`].
    pub(super) fn accepts(&self, value: &[u8]) -> bool {
        (MIN_VALUE_BYTES..=self.block_bytes / MIN_VALUES_PER_BLOCK).contains(&value.len())
    }

    /// Copies `value` into a block.
    pub(super) fn pack(&mut self, value: &[u8]) -> Bytes {
        if self
            .blocks
            .back()
            .is_none_or(|it| it.capacity() < value.len())
        {
            self.start_block();
        }
        let block = self.blocks.back_mut().expect("a block was started");
        block.extend_from_slice(value);
        block.split().freeze()
    }

    fn start_block(&mut self) {
        self.is_busy = true;
        let oldest = self.blocks.front_mut();
        match oldest.is_some_and(|it| it.try_reclaim(self.block_bytes)) {
            true => self.blocks.rotate_left(1),
            false => (self.blocks).push_back(BytesMut::with_capacity(self.block_bytes)),
        }
    }

    /// Releases the free blocks.
    pub(super) fn shrink(&mut self) {
        (self.blocks).retain_mut(|it| !it.try_reclaim(self.block_bytes));
    }

    /// Releases the free blocks, unless one was needed since the last call.
    pub(super) fn shrink_if_idle(&mut self) {
        if !std::mem::take(&mut self.is_busy) {
            self.shrink();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_is_reused_only_after_its_last_value_is_dropped() {
        let mut blocks = ValueBlocks::new(MIN_BLOCKS_PER_SEGMENT * 8_000);
        let mut fill = |byte| Vec::from_iter((0..8).map(|_| blocks.pack(&[byte; 1_000])));
        let first = fill(1).swap_remove(0);
        let (second, address) = (fill(2), first.as_ptr());
        assert_eq!(first[..], [1; 1_000]);
        drop(first);
        assert_eq!(fill(3)[0].as_ptr(), address);
        assert_eq!(second.concat(), [2; 8_000]);
        for bytes in [16_000, 8_000] {
            blocks.shrink_if_idle();
            assert_eq!(blocks.bytes(), bytes);
        }
    }
}
