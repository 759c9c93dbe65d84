//! Keeps the timers and messages of a service in a temporary file until its entries are imported.
//!
//! A node runs them as soon as it has them. Their commands would find entries missing, and their
//! writes would then win against the imported ones, which are older.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Seek, Write};

use rkv_records::{json, service};

use super::sender::Sender;
use crate::failure::{Failure, Kind};

#[derive(Default)]
pub(crate) struct HeldLines {
    file: Option<BufWriter<File>>,
    pub(crate) count: u64,
}

fn failure(error: io::Error) -> Failure {
    let text =
        format!("failed to keep timers and messages in a temporary file (see TMPDIR): {error}");
    Failure::new(Kind::Internal, "input", text)
}

impl HeldLines {
    /// Keeps `line` if it may be a timer or a message, and returns whether it did.
    pub(super) fn hold(&mut self, line: &[u8]) -> Result<bool, Failure> {
        let is_scheduled = |key: &[u8]| {
            key.starts_with(service::RAW) && rkv_vnode::is_scheduled(&service::sort_key(key))
        };
        if json::with_key(line, is_scheduled) != Some(true) {
            return Ok(false);
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(BufWriter::new(tempfile::tempfile().map_err(failure)?)),
        };
        file.write_all(line)
            .and_then(|()| file.write_all(b"\n"))
            .map_err(failure)?;
        self.count += 1;
        Ok(true)
    }

    /// Passes the lines to `sender`.
    pub(crate) fn release(self, sender: &mut Sender<'_>) -> Result<(), Failure> {
        let Some(mut file) = self.file else {
            return Ok(());
        };
        file.rewind().map_err(failure)?;
        for line in BufReader::new(file.get_ref()).split(b'\n') {
            sender.push(None, &line.map_err(failure)?)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use rkv_records::{Content, Record};

    use super::*;

    #[test]
    fn only_timers_and_messages_are_held() {
        let is_held = |kind: u8| {
            let header = [0, 7, 0, 0, 0, 0, kind, 0, 0, 0, 0, 0];
            let key = [service::RAW, &header, b"key"].concat();
            let mut line = Vec::new();
            Record::new(key.into(), Content::Nothing, None).write_line(&mut line);
            HeldLines::default().hold(&line).unwrap()
        };
        assert_eq!([0, 1, 2].map(is_held), [false, true, true]);
    }
}
