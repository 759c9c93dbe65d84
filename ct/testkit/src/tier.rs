//! Sizes a test for the tier that runs it.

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
