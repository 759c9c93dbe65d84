//! Sizes a test for the tier that runs it.

use std::ops::Range;

/// Returns `default` under `cargo test`, and `system` under `scripts/system`, which sets
/// `RKV_TEST_TIER=system`.
pub fn by_tier<T>(default: T, system: T) -> T {
    match current_tier() {
        Tier::Default => default,
        Tier::System | Tier::Release => system,
    }
}

/// Like [`by_tier`], for a test whose full size is too slow for CI. Returns `release` under
/// `scripts/system --full`, which sets `RKV_TEST_TIER=release`.
pub fn by_each_tier<T>(default: T, system: T, release: T) -> T {
    match current_tier() {
        Tier::Default => default,
        Tier::System => system,
        Tier::Release => release,
    }
}

/// Returns the seeds of a sweep in this tier: those below `default` under `cargo test`, and the
/// others below `system` under `scripts/system`. `FIRST` and `SEEDS` apply as in [`crate::seeds`].
pub fn seeds_by_tier(default: u64, system: u64) -> Range<u64> {
    with_overrides(by_tier(0..default, default..system))
}

/// Like [`seeds_by_tier`], for a sweep that the release tier continues up to `release`.
pub fn seeds_by_each_tier(default: u64, system: u64, release: u64) -> Range<u64> {
    with_overrides(by_each_tier(0..default, default..system, system..release))
}

fn with_overrides(seeds: Range<u64>) -> Range<u64> {
    assert!(!seeds.is_empty(), "this tier adds no seed: {seeds:?}");
    crate::seeds(seeds.start, seeds.end - seeds.start)
}

enum Tier {
    Default,
    System,
    Release,
}

fn current_tier() -> Tier {
    match std::env::var("RKV_TEST_TIER").as_deref() {
        Err(_) | Ok("default") => Tier::Default,
        Ok("system") => Tier::System,
        Ok("release") => Tier::Release,
        Ok(other) => {
            panic!("RKV_TEST_TIER must be `default`, `system` or `release`, not `{other}`")
        }
    }
}
