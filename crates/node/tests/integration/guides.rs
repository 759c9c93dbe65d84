//! The pages that rustdoc shows.

use std::fs;
use std::path::Path;

#[test]
fn rustdoc_pages_link_to_no_file() {
    let guides = [
        "embedding",
        "machines",
        "services",
        "raft_services",
        "upgrading",
    ];
    let guides = guides.map(|name| Path::new(env!("OUT_DIR")).join(format!("{name}.md")));
    for path in guides.into_iter().chain(["../client/README.md".into()]) {
        let page = fs::read_to_string(&path).unwrap();
        for link in page.split("](").skip(1) {
            let target = link.split([')', '#']).next().unwrap();
            let is_file = target.contains(['.', '/']) && !target.contains("://");
            assert!(!is_file, "{path:?} links to {target}");
        }
        let is_path = |it: &&str| it.starts_with("crates/") || it.starts_with("rel/");
        for named in page.split('`').filter(is_path) {
            assert!(Path::new("../..").join(named).exists(), "{path:?}: {named}");
        }
    }
}
