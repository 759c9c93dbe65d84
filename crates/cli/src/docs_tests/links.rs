//! Tests that relative links lead to existing files and headings.

use std::path::Path;

use super::{pages, read, root};

/// Returns the anchor that GitHub generates for a heading.
fn anchor(heading: &str) -> String {
    let mut title = heading.trim_start_matches('#').trim().to_lowercase();
    title.retain(|it| it.is_alphanumeric() || " -_".contains(it));
    title.replace(' ', "-")
}

/// Returns whether the target of a link in the file `page` exists.
pub(super) fn resolves(page: &Path, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.parent().unwrap().join(file),
    };
    let is_heading = |line: &str| line.starts_with('#') && anchor(line) == fragment;
    target.exists() && (fragment.is_empty() || read(&target).lines().any(is_heading))
}

#[test]
fn relative_links_resolve() {
    let (mut checked, mut broken) = (0, Vec::new());
    for page in pages() {
        for rest in read(&page).split("](").skip(1) {
            let link = rest.split(')').next().unwrap();
            // Skip URLs, and the links to Rust items that rustdoc checks.
            if link.contains(':') || !link.contains(['.', '/', '#']) {
                continue;
            }
            checked += 1;
            if !resolves(&page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
    assert!(checked > 200, "only {checked} links were found");
}

#[test]
fn missing_files_and_headings_are_detected() {
    let page = root().join("README.md");
    for link in ["rel/MISSING.md", "rel/BACKUP.md#missing", "#missing"] {
        assert!(!resolves(&page, link), "{link}");
    }
}
