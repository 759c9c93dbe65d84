//! Copies the guides to `OUT_DIR` for rustdoc, where a link to a file would be dead. A link to
//! another guide becomes an intra-doc link, and any other names its path in the repository.

use std::path::PathBuf;
use std::{env, fs, io};

/// The name of each page, its file, and the directory at which its links start. The `.in` files are
/// symbolic links, so that a package of this crate contains those pages.
const GUIDES: [(&str, &str, &str); 5] = [
    ("embedding", "README.md", "crates/node"),
    ("machines", "MACHINES.md", "crates/node"),
    ("upgrading", "UPGRADING.md", "crates/node"),
    ("services", "build/services.in", "crates/vnode"),
    ("raft_services", "build/raft.in", "crates/vnode"),
];

pub(crate) fn write_all() -> io::Result<()> {
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or(io::ErrorKind::NotFound)?);
    for (name, file, directory) in GUIDES {
        println!("cargo::rerun-if-changed={file}");
        let page = rewrite_links(&fs::read_to_string(file)?, directory);
        fs::write(out_dir.join(format!("{name}.md")), page)?;
    }
    Ok(())
}

/// Returns the item that documents the subject of a file.
fn item_of(path: &str) -> Option<&'static str> {
    Some(match path {
        "crates/node/README.md" => "crate",
        "crates/node/MACHINES.md" => "crate::guides::machines",
        "crates/node/UPGRADING.md" => "crate::guides::upgrading",
        "crates/vnode/README.md" => "crate::guides::services",
        "crates/vnode/RAFT.md" => "crate::guides::raft_services",
        "crates/client/README.md" => "rkv_client",
        "crates/node/src/storage.rs" => "crate::storage",
        "crates/node/src/commands.rs" if cfg!(feature = "redis") => "crate::commands",
        _ => return None,
    })
}

fn rewrite_links(mut rest: &str, directory: &str) -> String {
    let mut page = String::new();
    while let Some((head, tail)) = rest.split_once("](")
        && let Some((before, text)) = head.rsplit_once('[')
        && let Some((target, after)) = tail.split_once(')')
    {
        let (file, anchor) = target.split_at(target.find('#').unwrap_or(target.len()));
        let path = resolve(directory, file);
        page += before;
        page += &match item_of(&path) {
            Some(item) => format!("[{text}]({item}{anchor})"),
            None if file.is_empty() || file.contains("://") => format!("[{text}]({target})"),
            None if path.ends_with(text.trim_matches('`')) => format!("`{path}`"),
            None => format!("{text} (`{path}`)"),
        };
        rest = after;
    }
    page + rest
}

fn resolve(directory: &str, file: &str) -> String {
    let mut parts = Vec::new();
    for part in directory.split('/').chain(file.split('/')) {
        match part {
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            part => parts.push(part),
        }
    }
    parts.join("/")
}
