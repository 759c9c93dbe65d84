//! Sets `cfg(has_redis)`, without which the tests that need Redis's programs are ignored.

use std::env;
use std::path::PathBuf;

/// If this variable is set, the tests always run, and fail if a program is missing.
const REQUIRE: &str = "RKV_CT_REQUIRE_REDIS";

fn main() {
    println!("cargo::rustc-check-cfg=cfg(has_redis)");
    println!("cargo::rerun-if-env-changed={REQUIRE}");
    if env::var_os(REQUIRE).is_some() || find_redis() {
        println!("cargo::rustc-cfg=has_redis");
    }
}

/// Returns whether the programs are in `PATH`, and makes Cargo check again after they have been
/// installed or removed.
fn find_redis() -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let directories = Vec::from_iter(env::split_paths(&path));
    let find = |name| {
        let mut candidates = directories.iter().map(|directory| directory.join(name));
        candidates.find(|it| it.is_file())
    };
    let watch = |path: &PathBuf| println!("cargo::rerun-if-changed={}", path.display());
    if let [Some(server), Some(cli)] = ["redis-server", "redis-cli"].map(find) {
        watch(&server);
        watch(&cli);
        return true;
    }
    println!("cargo::rerun-if-env-changed=PATH");
    // Cargo scans a directory recursively, and always reruns the script if one does not exist.
    let is_watchable = |it: &&PathBuf| it.ends_with("bin") && it.is_dir();
    directories.iter().filter(is_watchable).for_each(watch);
    false
}
