//! `rkv new`: writes the project in `template/`. The package `rkv-ct` compiles and tests its sources.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use serde_json::json;

use crate::failure::Failure;
use crate::{Global, Outcome};

/// Cargo would leave a directory with a `Cargo.toml` out of this package.
const MANIFEST: &str = include_str!("../template/Cargo.toml.in");
/// The versions of third-party crates that rkv was tested with. The file links to the workspace's
/// lock file, so that a package of this crate contains it.
const LOCK_FILE: &str = include_str!("../template/Cargo.lock.in");
const FILES: [(&str, &str); 7] = [
    (".gitignore", "/data\n/target\n"),
    ("README.md", include_str!("../template/README.md")),
    ("src/main.rs", include_str!("../template/src/main.rs")),
    (
        "src/commands.rs",
        include_str!("../template/src/commands.rs"),
    ),
    ("src/ledger.rs", include_str!("../template/src/ledger.rs")),
    ("src/notes.rs", include_str!("../template/src/notes.rs")),
    ("src/tests.rs", include_str!("../template/src/tests.rs")),
];
/// Cargo rejects these as names of programs, or they clash with the project's dependencies.
const RESERVED_NAMES: &str = "build deps examples incremental rkv-node serde tempfile tokio";

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Directory to create; its last component names the package
    #[arg(value_name = "NAME")]
    directory: PathBuf,
    /// Checkout of rkv to depend on [default: the one that this program was built from]
    #[arg(long, value_name = "DIR", conflicts_with_all = ["git", "rev"])]
    path: Option<PathBuf>,
    /// Git repository of rkv to depend on
    #[arg(long, value_name = "URL")]
    git: Option<String>,
    /// Commit or tag in that repository [default: this program's commit, if known]
    #[arg(long, requires = "git")]
    rev: Option<String>,
}

/// Where the project gets rkv from.
struct Dependency {
    /// The fields of the dependency in TOML, whose strings have the syntax of JSON.
    fields: String,
    /// The lock file of the checkout, which replaces [`LOCK_FILE`].
    lock_file: Option<PathBuf>,
}

pub(crate) fn run(
    global: &Global,
    args: &NewArgs,
    commit: Option<&str>,
) -> Result<Outcome, Failure> {
    let source = create(args, commit)?.fields;
    let directory = args.directory.to_string_lossy();
    let document = json!({"directory": directory, "dependency": source});
    global.output().result(&document.to_string(), || {
        format!(
            "Created {directory}, with rkv from {source}.\n\
             Run `cargo test` or `cargo run` there; its README.md has the next steps.\n"
        )
    })?;
    Ok(Outcome::Done)
}

fn create(args: &NewArgs, commit: Option<&str>) -> Result<Dependency, Failure> {
    let (directory, name) = (&args.directory, package_name(&args.directory)?);
    let dependency = match &args.git {
        Some(url) => from_git(url, args.rev.as_deref().or(commit))?,
        None => from_checkout(args.path.as_deref())?,
    };
    let unwritable = |error| Failure::unwritable(directory.display(), &error);
    fs::create_dir_all(directory).map_err(unwritable)?;
    if directory.read_dir().map_err(unwritable)?.next().is_some() {
        let message = format!("{} is not empty; choose another name", directory.display());
        return Err(Failure::usage(message));
    }
    write_files(directory, name, &dependency).map_err(unwritable)?;
    Ok(dependency)
}

fn package_name(directory: &Path) -> Result<&str, Failure> {
    let name = directory.file_name().and_then(|it| it.to_str());
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-_".contains(it);
    let is_valid =
        |name: &&str| name.starts_with(char::is_alphabetic) && name.chars().all(is_allowed);
    let reason = match name.filter(is_valid) {
        Some(name) if RESERVED_NAMES.split(' ').any(|it| it == name) => "the name is reserved",
        Some(name) => return Ok(name),
        None => "use ASCII letters, digits, '-' and '_', and start with a letter",
    };
    Err(Failure::usage(format!(
        "{directory:?} cannot name a package: {reason}"
    )))
}

fn from_git(url: &str, rev: Option<&str>) -> Result<Dependency, Failure> {
    if !url.contains("://") {
        return Err(Failure::usage(format!(
            "--git {url}: Cargo needs a URL, such as ssh://git@host/rkv.git or file:///src/rkv"
        )));
    }
    let rev = rev.map_or(String::new(), |rev| format!(", rev = {}", json!(rev)));
    Ok(Dependency {
        fields: format!("git = {}{rev}", json!(url)),
        lock_file: None,
    })
}

fn from_checkout(path: Option<&Path>) -> Result<Dependency, Failure> {
    let root = path.unwrap_or(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../..")));
    let node = root.join("crates/node").canonicalize().map_err(|error| {
        Failure::usage(match path {
            Some(path) => format!(
                "--path {} is not a checkout of rkv: crates/node: {error}",
                path.display()
            ),
            None => "cannot find the sources of rkv: pass --path DIR or --git URL".to_owned(),
        })
    })?;
    let node = node
        .to_str()
        .ok_or_else(|| Failure::usage(format!("Cargo needs a UTF-8 path, not {node:?}")))?;
    Ok(Dependency {
        fields: format!("path = {}", json!(node)),
        lock_file: Some(root.join("Cargo.lock")).filter(|it| it.exists()),
    })
}

fn write_files(directory: &Path, name: &str, dependency: &Dependency) -> io::Result<()> {
    fs::create_dir(directory.join("src"))?;
    for (path, text) in FILES.into_iter().chain([("Cargo.toml", MANIFEST)]) {
        let text = text.replace("@NAME@", name);
        fs::write(
            directory.join(path),
            text.replace("@RKV@", &dependency.fields),
        )?;
    }
    // `fs::copy` would keep the permissions of a read-only checkout.
    let lock_file = match &dependency.lock_file {
        Some(path) => fs::read(path)?,
        None if LOCK_FILE.contains("[[package]]") => LOCK_FILE.into(),
        // A checkout without symbolic links has only the link's target path in that file.
        None => return Ok(()),
    };
    fs::write(directory.join("Cargo.lock"), lock_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(directory: PathBuf) -> NewArgs {
        NewArgs {
            directory,
            path: None,
            git: None,
            rev: None,
        }
    }

    fn manifest(args: &NewArgs) -> toml::Table {
        create(args, Some("0123abcd")).unwrap();
        let text = fs::read_to_string(args.directory.join("Cargo.toml"));
        text.unwrap().parse().unwrap()
    }

    #[test]
    fn project_has_all_sources_and_depends_on_the_checkout() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path().join("a b/my-bank/"));
        let manifest = manifest(&args);
        assert_eq!(manifest["package"]["name"].as_str(), Some("my-bank"));
        let node = Path::new(
            manifest["dependencies"]["rkv-node"]["path"]
                .as_str()
                .unwrap(),
        );
        for source in node.join("../cli/template/src").read_dir().unwrap() {
            let source = source.unwrap();
            let written = args.directory.join("src").join(source.file_name());
            assert_eq!(fs::read(written).unwrap(), fs::read(source.path()).unwrap());
        }
        assert!(args.directory.join("Cargo.lock").exists());
    }

    #[test]
    fn git_dependency_is_pinned_to_the_commit_of_the_program() {
        let dir = tempfile::tempdir().unwrap();
        let mut args = args(dir.path().join("bank"));
        args.git = Some("file:///a \"b\"".to_owned());
        let dependency = &manifest(&args)["dependencies"]["rkv-node"];
        assert_eq!(dependency["git"].as_str(), args.git.as_deref());
        assert_eq!(dependency["rev"].as_str(), Some("0123abcd"));
        let lock_file = fs::read_to_string(args.directory.join("Cargo.lock")).unwrap();
        assert!(lock_file.contains("name = \"lua-src\""));
    }

    #[test]
    fn invalid_arguments_change_nothing() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("used/data")).unwrap();
        let named = |name| args(dir.path().join(name));
        let (mut no_checkout, mut no_url) = (named("bank"), named("bank"));
        no_checkout.path = Some(dir.path().to_owned());
        no_url.git = Some("../rkv".to_owned());
        for (args, expected) in [
            (named("used"), "not empty"),
            (named("1st"), "start with a letter"),
            (named("my bank"), "ASCII letters"),
            (named("build"), "reserved"),
            (no_checkout, "not a checkout"),
            (no_url, "needs a URL"),
        ] {
            let failure = create(&args, None).err().unwrap();
            assert!(failure.document().contains(expected), "{failure:?}");
            assert!(!args.directory.join("src").exists());
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    }
}
