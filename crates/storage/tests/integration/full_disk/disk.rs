//! Runs a test in a child process, on a disk that `fill.c` fills on request.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rkv_testkit::holds_within;

const ROOT: &str = "FULL_DISK";

/// The time after which the child process counts as deadlocked.
const TIMEOUT: Duration = Duration::from_secs(300);

/// A directory whose writes and syncs fail on request.
pub(super) struct Disk {
    pub(super) root: PathBuf,
}

impl Disk {
    /// Makes `count` writes and syncs fail, starting with number `first` from now, counted from 1.
    pub(super) fn fill(&self, first: u64, count: u64) {
        self.fill_dir("", first, count);
    }

    /// Like [`Disk::fill`], for the files in the subdirectory `dir` only.
    pub(super) fn fill_dir(&self, dir: &str, first: u64, count: u64) {
        fs::write(self.control_file(), format!("{first} {count} /{dir}")).unwrap();
    }

    /// Ends the failures. Returns whether there were any.
    pub(super) fn free(&self) -> bool {
        self.fill(0, 0);
        fs::read_to_string(self.control_file()).unwrap() != "0"
    }

    fn control_file(&self) -> PathBuf {
        self.root.with_extension("control")
    }
}

/// Runs the current test again in a child process, which calls `test`. A panic on any of its threads
/// fails the test, even if it is caught.
pub(super) fn with_disk(test: impl FnOnce(&Disk)) {
    if let Some(root) = std::env::var_os(ROOT) {
        let print_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            print_panic(panic);
            std::process::exit(1);
        }));
        return test(&Disk { root: root.into() });
    }
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().canonicalize().unwrap().join("disk");
    fs::create_dir(&root).unwrap();
    let output_path = scratch.path().join("output");
    let output = fs::File::create(&output_path).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--include-ignored", "--nocapture", "--exact"])
        .arg(std::thread::current().name().unwrap())
        .env(ROOT, root)
        .env("LD_PRELOAD", compile_library(scratch.path()))
        .stdout(output.try_clone().unwrap())
        .stderr(output)
        .spawn()
        .unwrap();
    let has_ended = || child.try_wait().unwrap().is_some();
    if !holds_within(TIMEOUT, Duration::from_millis(10), has_ended) {
        child.kill().unwrap();
    }
    let status = child.wait().unwrap();
    let output = fs::read_to_string(output_path).unwrap();
    assert!(output.contains("ok. 1 passed"), "{status}\n{output}");
}

fn compile_library(dir: &Path) -> PathBuf {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/integration/full_disk/fill.c");
    let library = dir.join("fill.so");
    let status = Command::new("cc")
        .args(["-shared", "-fPIC", "-o"])
        .args([&library, &source])
        .arg("-ldl")
        .status();
    assert!(status.unwrap().success(), "cc compiles fill.c");
    library
}
