//! Tests that the commands and links in the documentation are valid.

mod links;
mod troubleshooting;

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use clap::Parser as _;

use crate::admin::repair;
use crate::command_line::Cli;

/// Returns the files below `directory` with this extension, except for build output.
fn files(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let (name, path) = (entry.file_name(), entry.path());
        let name = name.to_string_lossy();
        if name.starts_with(['.', '_']) || name == "target" || name == "node_modules" {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found
}

/// Returns all pages of the manual.
fn pages() -> Vec<PathBuf> {
    let directories = ["config", "crates", "ct", "rel", "scripts"].iter();
    let pages = directories.flat_map(|it| files(&root().join(it), "md"));
    pages.chain([root().join("README.md")]).collect()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// Returns the indented lines of a page, without comments and output redirections.
fn commands(page: &str) -> Vec<String> {
    let page = page.replace("\\\n", "");
    let indented = page.lines().filter_map(|line| line.strip_prefix("    "));
    let bare = indented.map(|line| {
        let line = line.split("  #").next().unwrap_or_default();
        let line = line.split(" > ").next().unwrap_or_default();
        line.trim().to_owned()
    });
    bare.filter(|line| !line.is_empty()).collect()
}

fn is_script(path: &str) -> bool {
    let file = std::fs::metadata(root().join(path));
    file.is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}

/// Returns the argument that follows `flag`.
fn after<'a>(words: &[&'a str], flag: &str) -> Option<&'a str> {
    let at = words.iter().position(|word| *word == flag)?;
    words.get(at + 1).copied()
}

fn is_cargo_command(words: &[&str]) -> bool {
    let dir = match after(words, "-p") {
        Some("rkv-ct") => root().join("ct"),
        Some("rkv-sim") => root().join("ct/sim"),
        Some(package) => match package.strip_prefix("rkv-") {
            Some(name) => root().join("crates").join(name),
            None => return false,
        },
        None => return true,
    };
    let has = |kind: &str, flag: &str| {
        let name = after(words, flag);
        let exists = |name| {
            let at = dir.join(kind).join(name);
            at.with_extension("rs").is_file() || at.join("main.rs").is_file()
        };
        name.is_none_or(exists)
    };
    dir.is_dir()
        && has("examples", "--example")
        && has("src/bin", "--bin")
        && has("tests", "--test")
        && has("benches", "--bench")
}

/// Returns whether the command that follows redis-cli's own options is supported.
fn is_redis_command(words: &[&str]) -> bool {
    let mut words = words.iter().skip(1);
    while let Some(word) = words.next() {
        match *word {
            "-p" | "-h" | "-a" | "-n" | "--cacert" => {
                words.next();
            }
            "--cluster" | "--functions-rdb" | "--hotkeys" | "--rdb" | "--scan" | "sentinel" => {
                return true;
            }
            option if option.starts_with('-') => {}
            // The project template defines these.
            name if name.starts_with("BANK.") => return true,
            name => return rkv_resp::table::get(name.as_bytes()).is_some_and(|it| it.is_served()),
        }
    }
    false
}

/// Returns whether a line is a valid command, or `None` if its program is not checked.
fn works(line: &str) -> Option<bool> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match *words.first()? {
        "rkv" | "rkv1" | "rkv2" | "rkv3" | "target/debug/rkv" | "target/release/rkv" => {
            let unquoted = words[1..].iter().map(|word| word.trim_matches('\''));
            let ours = std::iter::once("rkv").chain(unquoted);
            let ours = repair::rewrite_member_flag(ours.map(OsString::from));
            Some(Cli::try_parse_from(ours).is_ok())
        }
        "redis-cli" => Some(is_redis_command(&words)),
        "cargo" => Some(is_cargo_command(&words)),
        script if script.starts_with("rel/") || script.starts_with("scripts/") => {
            Some(is_script(script))
        }
        _ => None,
    }
}

#[test]
fn documented_commands_are_valid() {
    let (mut tried, mut invalid) = (0, Vec::new());
    for page in pages() {
        for line in commands(&read(&page)) {
            if let Some(works) = works(&line) {
                if !works {
                    invalid.push(format!("{}: {line}", page.display()));
                }
                tried += 1;
            }
        }
    }
    assert!(invalid.is_empty(), "{invalid:#?}");
    assert!(tried > 50, "only {tried} commands were found");
}

/// Verifies that the test above can fail.
#[test]
fn misspelled_commands_are_detected() {
    for line in [
        "rkv cluster jion 127.0.0.1:7379",
        "redis-cli -p 6479 gte food",
        "rel/bulid",
        "cargo run -p rkv-client --example quorums",
        "cargo test -p rkv-ct --test first_stpes",
    ] {
        assert_eq!(works(line), Some(false), "{line}");
    }
    assert_eq!(works("systemctl start rkv"), None);
}
