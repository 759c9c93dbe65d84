//! Tests that `TROUBLESHOOTING.md` lists exactly the alarms and error codes of the program.

use std::collections::BTreeSet;

use rkv_messages::alarm::AlarmKind;

use super::{files, links, read, root};
use crate::failure::Kind;

const PAGE: &str = "rel/TROUBLESHOOTING.md";

/// The crates that create Redis error replies.
const REPLYING_CRATES: [&str; 8] = [
    "changes", "groups", "kv", "quorum", "redis", "resp", "scripts", "types",
];

/// Upper-case words that start a string in those crates, and are neither error codes nor commands.
const OTHER_WORDS: &[&str] = &[
    "BCAST",
    "HTTP",
    "IDLE",
    "IMPORT",
    "OPTIN",
    "PREFIX",
    "RETRYCOUNT",
    "SENTINEL",
    "STORE",
];

fn section(title: &str) -> String {
    let page = read(&root().join(PAGE));
    let (_, rest) = page.split_once(&format!("\n## {title}\n")).expect(title);
    rest.split("\n## ").next().unwrap().to_owned()
}

/// Returns the cells of the table rows that start with a code.
fn rows(section: &str) -> impl Iterator<Item = Vec<&str>> {
    let rows = section.lines().filter(|line| line.starts_with("| `"));
    rows.map(|row| row.split('|').skip(1).map(str::trim).collect())
}

#[test]
fn entries_equal_the_alarms() {
    let section = section("Alarms");
    let entries = section.lines().filter_map(|line| line.strip_prefix("### "));
    let mut alarms = BTreeSet::from(AlarmKind::ALL.map(AlarmKind::as_str));
    alarms.insert("unreachable");
    assert_eq!(BTreeSet::from_iter(entries), alarms);
}

#[test]
fn entries_equal_the_exit_codes() {
    let section = section("Exit codes");
    let entries = rows(&section).map(|row| (row[0].trim_matches('`'), row[1].parse().unwrap()));
    let kinds = Kind::ALL.map(|kind| (kind.as_str(), kind.exit_code()));
    assert_eq!(BTreeSet::from_iter(entries), BTreeSet::from(kinds));
}

/// Returns the first word of a string if it looks like the code of a Redis error.
fn error_code(text: &str) -> Option<&str> {
    let (word, message) = text.trim_start_matches('-').split_once(' ')?;
    if message.starts_with('<') {
        // A line of a HELP reply.
        return None;
    }
    let is_upper_case = word.len() > 2 && word.bytes().all(|it| it.is_ascii_uppercase());
    // READONLY is both a command and a code.
    let is_command = word != "READONLY" && rkv_resp::command::by_text(word.as_bytes()).is_some();
    (is_upper_case && !is_command && !OTHER_WORDS.contains(&word)).then_some(word)
}

/// Redis errors are plain strings, so this searches the sources for them.
#[test]
fn entries_equal_the_redis_error_codes() {
    // This code is stored apart from its message.
    let mut codes = BTreeSet::from(["NOREPLICAS".to_owned()]);
    for name in REPLYING_CRATES {
        let sources = root().join("crates").join(name).join("src");
        for file in files(&sources, "rs") {
            let path = file.strip_prefix(&sources).unwrap().to_string_lossy();
            if path.contains("test") || path == "table/rows.rs" {
                continue;
            }
            let source = read(&file);
            let product = source.split("mod tests {").next().unwrap();
            codes.extend(product.split('"').filter_map(error_code).map(str::to_owned));
        }
    }
    let section = section("Redis errors");
    let entries = rows(&section).flat_map(|row| row[0].split('`').skip(1).step_by(2));
    let entries = BTreeSet::from_iter(entries.map(str::to_owned));
    assert!(
        entries == codes,
        "{PAGE} or OTHER_WORDS lacks {:?}, and the page needlessly lists {:?}",
        &codes - &entries,
        &entries - &codes,
    );
}

#[test]
fn every_alert_rule_points_to_an_entry() {
    let text = read(&root().join("rel/monitoring/alerts.yml"));
    let rules = Vec::from_iter(text.split("- alert: ").skip(1));
    assert!(!rules.is_empty());
    for rule in rules {
        let runbook = rule
            .lines()
            .find_map(|line| line.trim().strip_prefix("runbook: "));
        let link = runbook.unwrap_or_else(|| panic!("no runbook: {rule}"));
        let link = link
            .trim_matches('"')
            .replace("{{ $labels.cause }}", AlarmKind::Other.as_str());
        assert!(links::resolves(&root().join(PAGE), &link), "{rule}");
    }
}
