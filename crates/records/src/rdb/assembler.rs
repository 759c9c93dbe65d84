//! Turns the lines of an export into the keys of an RDB file, for `rkv export --rdb` and SYNC.

use std::io::{self, Read, Seek, Write};

use bytes::Bytes;

use super::spooled_key::SpooledKey;
use crate::{Content, Record, sort_key};

/// Turns an export stream into complete keys. Redis rejects a file with a duplicate key, so it
/// drops the records that a retry repeats.
pub struct Assembler<S> {
    new_spool: Box<dyn Fn() -> io::Result<S> + Send>,
    current: Option<SpooledKey<S>>,
    last_completed: Option<Bytes>,
    /// After a retry, the sort key up to which records are repetitions.
    repeated_up_to: Option<Bytes>,
}

impl<S: Read + Write + Seek> Assembler<S> {
    /// Creates an assembler that keeps a large key in a temporary file that `new_spool` creates.
    pub fn new(new_spool: impl Fn() -> io::Result<S> + Send + 'static) -> Assembler<S> {
        Assembler {
            new_spool: Box::new(new_spool),
            current: None,
            last_completed: None,
            repeated_up_to: None,
        }
    }

    /// Adds the line of a record, with its newline. Returns the previous key if this starts another.
    pub fn accept(&mut self, line: &[u8]) -> io::Result<Option<SpooledKey<S>>> {
        let record = Record::read_line(line).map_err(io::Error::other)?;
        self.repeated_up_to
            .take_if(|last| sort_key(&record.key) > *last);
        if self.repeated_up_to.is_some() {
            return Ok(None);
        }
        // Of concurrent values, only the last is kept.
        let is_appended = record.continues && !matches!(record.content, Content::Siblings(_));
        let is_next_key = self
            .current
            .as_ref()
            .is_some_and(|it| *it.name() != record.key);
        let earlier = is_next_key.then(|| self.complete()).flatten();
        match &mut self.current {
            Some(current) if is_appended => current.append(record, line, &self.new_spool)?,
            // A key that is replaced while it is read starts again.
            current => *current = Some(SpooledKey::start(record)?),
        }
        Ok(earlier)
    }

    /// Returns the current key, which a mark in the stream has shown to be complete.
    pub fn complete(&mut self) -> Option<SpooledKey<S>> {
        let key = self.current.take()?;
        self.last_completed = Some(key.name().clone());
        Some(key)
    }

    /// Discards the current key, because the stream starts again at its last mark.
    pub fn retry(&mut self) {
        self.repeated_up_to = self.last_completed.as_deref().map(sort_key);
        self.current = None;
    }
}

#[cfg(test)]
mod tests {
    use rkv_rdb::{Dialect, Entry, FileReader, FileWriter, Item, Limits};

    use super::*;

    #[test]
    fn each_key_is_written_once_despite_retries_and_replacements() {
        let mut names = ["a", "b", "c", "d"];
        names.sort_by_key(|name| sort_key(name.as_bytes()));
        let line = |at: usize, rest: &str| format!("{{\"key\":\"{}\",{rest}}}\n", names[at]);
        let (mut assembler, mut file) = (
            Assembler::new(|| Ok(io::Cursor::new(Vec::new()))),
            FileWriter::start(Vec::new(), Dialect::Common).unwrap(),
        );
        for line in [
            line(0, r#""list":["1"]"#),
            line(1, r#""list":["lost"]"#),
            "retry".to_owned(),
            line(0, r#""list":["repeated"]"#),
            line(0, r#""list":["repeated"],"continued":true"#),
            line(1, r#""list":["2"]"#),
            line(1, r#""list":["3"],"continued":true"#),
            line(2, r#""list":["gone"]"#),
            line(2, r#""deleted":true"#),
            line(3, r#""set":["replaced"]"#),
            line(3, r#""list":["4"]"#),
            "end".to_owned(),
        ] {
            let completed = match line.as_str() {
                "retry" => {
                    assembler.retry();
                    None
                }
                "end" => assembler.complete(),
                line => assembler.accept(line.as_bytes()).unwrap(),
            };
            if let Some(key) = completed {
                key.write(0, &mut file).unwrap();
            }
        }
        let (bytes, mut items) = (file.finish().unwrap(), Vec::new());
        let mut file = FileReader::open(&bytes[..], Limits::default()).unwrap();
        while let Some(Entry::Key(key)) = file.next_entry().unwrap() {
            let keep = |item| {
                items.push((key.name.clone(), item));
                Ok::<(), ()>(())
            };
            file.read_value(keep).unwrap().unwrap();
        }
        let expected = [(0, "1"), (1, "2"), (1, "3"), (3, "4")];
        let expected =
            expected.map(|(at, text)| (Bytes::from(names[at]), Item::Element(text.into())));
        assert_eq!(items, expected);
    }
}
