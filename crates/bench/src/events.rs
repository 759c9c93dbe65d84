//! Collects the events that other processes append to a file during a run.
//!
//! A script that kills a node or starts a handoff appends a line, which is copied to `events.csv`.
//! A line is either `timestamp,unit,label`, or only a label, which gets the time at which it was
//! read.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::files::{EVENTS, put};

/// Interval between reads of the file, and thus the maximum error of a label's timestamp.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of bytes to read from the file.
const MAX_FILE_BYTES: u64 = 1 << 20;
const HEADER: &str = "timestamp,unit,label";

/// Copies events in the background during a run.
#[derive(Debug)]
pub(crate) struct Events {
    finish: Sender<()>,
    thread: JoinHandle<io::Result<bool>>,
}

impl Events {
    /// Starts copying events from `file` to `events.csv` in `dir`.
    pub(crate) fn watch(file: &Path, dir: &Path) -> io::Result<Events> {
        let mut copier = Copier {
            file: file.to_owned(),
            dir: dir.to_owned(),
            seen: 0,
            text: format!("{HEADER}\n"),
            existed: false,
        };
        copier.write()?;
        let (finish, finished) = channel();
        let thread = std::thread::Builder::new().name("bench-events".to_owned());
        let thread = thread.spawn(move || {
            loop {
                let is_last = !matches!(
                    finished.recv_timeout(POLL_INTERVAL),
                    Err(RecvTimeoutError::Timeout)
                );
                copier.poll(now_micros(), is_last)?;
                if is_last {
                    return Ok(copier.existed);
                }
            }
        })?;
        Ok(Events { finish, thread })
    }

    /// Copies the remaining events and stops. Returns whether the file ever existed.
    pub(crate) fn finish(self) -> io::Result<bool> {
        // If the thread has already exited, the join returns its error.
        let _ = self.finish.send(());
        let joined = self.thread.join();
        joined.unwrap_or_else(|_| Err(io::Error::other("the thread that copies events panicked")))
    }
}

struct Copier {
    file: PathBuf,
    dir: PathBuf,
    /// Number of bytes already copied.
    seen: usize,
    /// The contents of `events.csv`.
    text: String,
    existed: bool,
}

impl Copier {
    fn poll(&mut self, now_micros: u128, is_last: bool) -> io::Result<()> {
        // The file may be created later.
        let Ok(file) = File::open(&self.file) else {
            return Ok(());
        };
        self.existed = true;
        let mut bytes = Vec::new();
        file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)?;
        let new = bytes.get(self.seen..).unwrap_or_default();
        // The last line may be incomplete.
        let complete = match new.iter().rposition(|byte| *byte == b'\n') {
            _ if is_last => new.len(),
            Some(end) => end + 1,
            None => 0,
        };
        if complete == 0 {
            return Ok(());
        }
        for line in String::from_utf8_lossy(&new[..complete]).lines() {
            self.text.push_str(&row(line.trim(), now_micros));
        }
        self.seen += complete;
        self.write()
    }

    fn write(&self) -> io::Result<()> {
        put(&self.dir, EVENTS, self.text.as_bytes())
    }
}

fn row(line: &str, now_micros: u128) -> String {
    let mut parts = line.splitn(3, ',');
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match (parts.next(), parts.next(), parts.next()) {
        _ if line.is_empty() || line == HEADER => String::new(),
        (Some(when), Some(_), Some(_)) if is_number(when) => format!("{line}\n"),
        _ if line.contains([',', '"']) => {
            let label = line.replace('"', "\"\"");
            format!("{now_micros},microsecond,\"{label}\"\n")
        }
        _ => format!("{now_micros},microsecond,{line}\n"),
    }
}

fn now_micros() -> u128 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_micros())
}

#[cfg(test)]
mod tests {
    use std::fs::{OpenOptions, read_to_string};
    use std::io::Write;

    use super::*;

    #[test]
    fn each_complete_line_is_copied_once() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("input");
        let mut copier = Copier {
            file: file.clone(),
            dir: dir.path().to_owned(),
            seen: 0,
            text: format!("{HEADER}\n"),
            existed: false,
        };
        let append = |text: &str| {
            let file = OpenOptions::new().create(true).append(true).open(&file);
            file.unwrap().write_all(text.as_bytes()).unwrap();
        };
        copier.poll(1, false).unwrap();
        assert!(!copier.existed);
        append("timestamp,unit,label\n5,microsecond,handoff, all of it\nnode2 ki");
        copier.poll(7, false).unwrap();
        append("lled\n\nback, \"whole\"\n");
        copier.poll(8, false).unwrap();
        append("end");
        copier.poll(9, false).unwrap();
        copier.poll(10, true).unwrap();
        let copied = read_to_string(dir.path().join(EVENTS)).unwrap();
        assert_eq!(
            copied,
            "timestamp,unit,label\n5,microsecond,handoff, all of it\n8,microsecond,node2 killed\n\
             8,microsecond,\"back, \"\"whole\"\"\"\n10,microsecond,end\n"
        );
    }

    #[test]
    fn finish_copies_last_events_and_reports_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("input");
        let events = Events::watch(&file, dir.path()).unwrap();
        std::fs::write(&file, "7,microsecond,the end\n").unwrap();
        assert!(events.finish().unwrap());
        let copied = read_to_string(dir.path().join(EVENTS)).unwrap();
        assert!(copied.ends_with("\n7,microsecond,the end\n"), "{copied}");
        let events = Events::watch(&dir.path().join("absent"), dir.path()).unwrap();
        assert!(!events.finish().unwrap());
    }
}
