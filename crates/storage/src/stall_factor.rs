//! A test setting that lets nodes tolerate the stalls of a busy host.
//!
//! The factor multiplies the time for which a silent peer, leader or disk still counts as healthy.
//! It changes no polling or retry interval, and a peer that refuses connections is still down at
//! once. It is a property of the host, so it applies to every node of the process, and it is
//! defined here because this is the lowest crate with such a limit.
//!
//! A factor above 1 also lets a new node serve without first listening for a former cluster.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The environment variable that sets the factor. A value outside 1 to 100 is ignored.
pub const VARIABLE: &str = "RKV_TEST_STALL_FACTOR";
/// The factor of tests whose subject is not failure detection.
pub const TOLERANT: u32 = 30;

static FACTOR: LazyLock<AtomicU32> = LazyLock::new(|| {
    let factor = std::env::var(VARIABLE).ok().and_then(|it| it.parse().ok());
    AtomicU32::new(factor.filter(|it| (1..=100).contains(it)).unwrap_or(1))
});

/// Returns the factor, which is 1 in production.
pub fn get() -> u32 {
    FACTOR.load(Ordering::Relaxed)
}

/// Sets the factor for the nodes of a test process. Call it before the first node starts.
pub fn set(factor: u32) {
    FACTOR.store(factor, Ordering::Relaxed);
}

/// Returns `limit` multiplied by the factor.
pub fn scale(limit: Duration) -> Duration {
    limit.saturating_mul(get())
}

/// Returns `limit_ms` multiplied by the factor.
pub fn scale_ms(limit_ms: u64) -> u64 {
    limit_ms.saturating_mul(get().into())
}
