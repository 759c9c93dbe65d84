//! The timeout of a client's request, on this node's monotonic clock.
//!
//! A write's timeout counts from the time at which its client sent it. It has therefore passed by
//! the time that the client gives the write up, however long the write was delayed.

use rkv_kv::NodeCore;

/// The period in which a request may be executed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequestTimeout {
    pub(crate) start_ms: u64,
    pub(crate) end_ms: u64,
}

impl RequestTimeout {
    pub(crate) fn starting_now(node_core: &NodeCore, within_ms: u32) -> RequestTimeout {
        let start_ms = node_core.now_ms();
        RequestTimeout {
            start_ms,
            end_ms: start_ms + u64::from(within_ms),
        }
    }

    pub(crate) fn started_earlier(self, by_ms: u32) -> RequestTimeout {
        RequestTimeout {
            start_ms: self.start_ms.saturating_sub(by_ms.into()),
            end_ms: self.end_ms.saturating_sub(by_ms.into()),
        }
    }

    pub(crate) fn length_ms(self) -> u64 {
        self.end_ms - self.start_ms
    }

    pub(crate) fn has_passed(self, node_core: &NodeCore) -> bool {
        node_core.now_ms() >= self.end_ms
    }

    /// Returns the remaining time, and at least 1 ms.
    pub(crate) fn left_ms(self, node_core: &NodeCore) -> u32 {
        let left_ms = self.end_ms.saturating_sub(node_core.now_ms());
        u32::try_from(left_ms).unwrap_or(u32::MAX).max(1)
    }
}
