//! Finds the commit that the program reports. Only this crate depends on it, so that a new commit
//! rebuilds no lower one. Debug builds do not consult git, and so are not rebuilt at all.
//!
//! Also prepares the guides for rustdoc.

#[path = "build/guides.rs"]
mod guides;

use std::path::Path;
use std::process::Command;
use std::{env, fs};

const COMMIT_DIGITS: usize = 8;

fn main() {
    if let Err(error) = guides::write_all() {
        println!("cargo::error=failed to prepare the guides: {error}");
    }
    println!("cargo::rerun-if-env-changed=RKV_COMMIT");
    let explicit = env::var("RKV_COMMIT").ok().filter(|it| !it.is_empty());
    let Some(commit) = explicit.or_else(from_package).or_else(from_checkout) else {
        return;
    };
    match commit.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => println!("cargo::rustc-env=RKV_BUILD_COMMIT={commit:.COMMIT_DIGITS$}"),
        false => println!("cargo::error=RKV_COMMIT must be a commit hash, not {commit:?}"),
    }
}

/// Reads the commit that `cargo package` has recorded.
fn from_package() -> Option<String> {
    let json = fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, rest) = json.split_once("\"sha1\"")?;
    rest.split('"').nth(1).map(str::to_owned)
}

fn from_checkout() -> Option<String> {
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        return None;
    }
    // Any repository further up belongs to a project that contains a copy of these sources.
    if env::var("PROFILE").ok()? != "release" || !Path::new("../../.git").exists() {
        return None;
    }
    for name in ["HEAD", "refs/heads", "reftable"] {
        let path = rev_parse(&["--git-path", name])?;
        // Cargo treats a missing path as changed in every build.
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    rev_parse(&["HEAD"])
}

fn rev_parse(args: &[&str]) -> Option<String> {
    let output = Command::new("git").arg("rev-parse").args(args).output();
    let output = output.ok().filter(|it| it.status.success())?;
    Some(str::from_utf8(&output.stdout).ok()?.trim().to_owned())
}
