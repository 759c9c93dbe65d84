//! Tests that the commands in the manual's pages are commands that work.

use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use clap::Parser as _;
use rkv_resp::table::TABLE;

use crate::command_line::Cli;
use crate::repair;

const PAGES: [&str; 15] = [
    "README.md",
    "config/README.md",
    "crates/README.md",
    "crates/bench/README.md",
    "crates/client/README.md",
    "crates/http/HTTP.md",
    "crates/vnode/README.md",
    "ct/MEASURED.md",
    "ct/README.md",
    "ct/sim/README.md",
    "rel/OPERATING.md",
    "rel/PACKAGES.md",
    "rel/README.md",
    "rel/SECURITY.md",
    "scripts/README.md",
];

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// The commands of a page: its indented lines, without comments and without the redirection of output.
fn commands(page: &str) -> Vec<String> {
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

/// What follows `flag` in a command.
fn after<'a>(words: &[&'a str], flag: &str) -> Option<&'a str> {
    let at = words.iter().position(|word| *word == flag)?;
    words.get(at + 1).copied()
}

fn is_cargo_command(words: &[&str]) -> bool {
    let folder = match after(words, "-p") {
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
        let is_there = |name| {
            let at = folder.join(kind).join(name);
            at.with_extension("rs").is_file() || at.join("main.rs").is_file()
        };
        name.is_none_or(is_there)
    };
    folder.is_dir()
        && has("examples", "--example")
        && has("src/bin", "--bin")
        && has("tests", "--test")
        && has("benches", "--bench")
}

/// The command after redis-cli's own options.
fn is_redis_command(words: &[&str]) -> bool {
    let mut words = words.iter().skip(1);
    while let Some(word) = words.next() {
        match *word {
            "-p" | "-h" | "-a" | "--cacert" => {
                words.next();
            }
            "--cluster" | "--scan" => return true,
            option if option.starts_with('-') => {}
            name => {
                return TABLE
                    .iter()
                    .any(|spec| spec.text.eq_ignore_ascii_case(name));
            }
        }
    }
    false
}

/// Whether a line can be typed as it stands; `None`: it is no command of ours.
fn works(line: &str) -> Option<bool> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match *words.first()? {
        "rkv" | "rkv1" | "rkv2" | "rkv3" | "target/release/rkv" => {
            let ours = std::iter::once("rkv").chain(words[1..].iter().copied());
            let ours = repair::told_apart(ours.map(OsString::from));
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

/// Lost without it: a newcomer types what a page says, and it is refused.
#[test]
fn the_commands_in_the_pages_work() {
    let mut tried = 0;
    for page in PAGES {
        let text = std::fs::read_to_string(root().join(page)).expect(page);
        for line in commands(&text) {
            if let Some(works) = works(&line) {
                assert!(works, "{page}: {line}");
                tried += 1;
            }
        }
    }
    assert!(tried > 50, "only {tried} commands were found");
}

/// Lost without it: the test above would pass whatever the pages say.
#[test]
fn a_command_that_is_none_is_noticed() {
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
