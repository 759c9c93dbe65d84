//! The process tests of `cargo test`: a new user's first steps, and one test of each main feature.
//!
//! They run one at a time, on unoptimised nodes. All other process tests are in `../processes`.

mod features;
mod tutorial;

/// Keeps the other tests waiting until the guard is dropped.
fn exclusive() -> parking_lot::MutexGuard<'static, ()> {
    static LOCK: parking_lot::Mutex<()> = parking_lot::Mutex::new(());
    LOCK.lock()
}
