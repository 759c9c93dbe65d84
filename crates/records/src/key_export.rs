//! Pages through one key, and joins the pages into chunks.

use bytes::Bytes;
use rkv_resp::Reply;

use crate::commands::{KeyReader, ReadError};
use crate::record::{Content, Record};

/// Joins the pages in which a key is read into chunks.
#[derive(Debug)]
pub struct PageJoiner {
    chunk_bytes: usize,
    incomplete: Option<Record>,
}

impl PageJoiner {
    /// Creates a joiner whose chunks are complete once they reach `chunk_bytes`.
    pub fn new(chunk_bytes: usize) -> PageJoiner {
        PageJoiner {
            chunk_bytes,
            incomplete: None,
        }
    }

    /// Adds a page, and returns the chunk if it is complete. A page that is no continuation
    /// supersedes the earlier ones, because the key has been replaced.
    pub fn push(&mut self, page: Record, is_last: bool) -> Option<Record> {
        let chunk = match self.incomplete.take() {
            Some(mut chunk) if page.continues => {
                chunk.content.append(page.content);
                chunk.ends_ms = page.ends_ms;
                chunk
            }
            _ => page,
        };
        // A page of a string is already as long as a value may be.
        let is_string = matches!(chunk.content, Content::String(_));
        let is_complete = is_last || is_string || chunk.content.bytes() >= self.chunk_bytes;
        self.incomplete = Some(chunk);
        self.incomplete.take_if(|_| is_complete)
    }
}

/// The sizes of the pages and chunks of a [`KeyExport`].
#[derive(Debug, Clone, Copy)]
pub struct Paging {
    /// The number of elements in the first page.
    pub first_count: usize,
    /// Returns that of the next page, given the number and the bytes of the last.
    pub next_count: fn(usize, usize) -> usize,
    /// The size up to which pages are joined. With 0, each page is a chunk.
    pub chunk_bytes: usize,
}

/// The export of one key with Redis commands. The caller executes each
/// [`command`](KeyExport::command) and passes its reply to [`accept`](KeyExport::accept).
#[derive(Debug)]
pub struct KeyExport {
    key: Bytes,
    ends_ms: Option<u64>,
    /// `None` after the last page.
    reader: Option<KeyReader>,
    count: usize,
    next_count: fn(usize, usize) -> usize,
    has_page: bool,
    joiner: PageJoiner,
}

impl KeyExport {
    /// Starts to export a key that expires at `ends_ms`.
    pub fn new(key: Bytes, reader: KeyReader, ends_ms: Option<u64>, paging: Paging) -> KeyExport {
        KeyExport {
            key,
            ends_ms,
            reader: Some(reader),
            count: paging.first_count,
            next_count: paging.next_count,
            has_page: false,
            joiner: PageJoiner::new(paging.chunk_bytes),
        }
    }

    /// Returns the key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Returns the command that reads the next page, or `None` after the last.
    pub fn command(&self) -> Option<Vec<Bytes>> {
        Some(self.reader.as_ref()?.command(&self.key, self.count))
    }

    /// Consumes the reply to that command, received at the Unix time `now_ms`. Returns the chunk
    /// that it completes, if any. After an error, the same page can be requested again.
    pub fn accept(&mut self, reply: &Reply, now_ms: u64) -> Result<Option<Record>, ReadError> {
        let Some(reader) = self.reader.clone() else {
            return Ok(None);
        };
        let (content, next) = reader.take(reply, self.count, now_ms)?;
        (self.reader, self.count) = (next, (self.next_count)(self.count, content.bytes()));
        let page = Record {
            key: self.key.clone(),
            content,
            ends_ms: self.ends_ms,
            continues: std::mem::replace(&mut self.has_page, true),
        };
        Ok(self.joiner.push(page, self.reader.is_none()))
    }

    /// Reduces the next page to one element, after a read that may have been too large. Returns
    /// `false` if it was that small already.
    pub fn shrink_page(&mut self) -> bool {
        std::mem::replace(&mut self.count, 1) > 1
    }

    /// Abandons the export. Returns the pages that are not yet part of a chunk.
    pub fn abandon(self) -> Option<Record> {
        self.joiner.incomplete
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::Kind;

    fn page(element: &'static str, continues: bool) -> Record {
        let record = Record::new("k".into(), Content::List(vec![element.into()]), None);
        Record {
            continues,
            ..record
        }
    }

    #[test]
    fn replaced_key_supersedes_its_earlier_pages() {
        let mut joiner = PageJoiner::new(100);
        assert_eq!(joiner.push(page("old", true), false), None);
        assert_eq!(
            joiner.push(page("new", false), true),
            Some(page("new", false))
        );
    }

    #[test]
    fn failed_page_is_requested_again_with_one_element() {
        let paging = Paging {
            first_count: 1,
            next_count: |count, _| 2 * count,
            chunk_bytes: 100,
        };
        let reader = KeyReader::begin(Kind::List, false);
        let mut export = KeyExport::new("k".into(), reader, None, paging);
        let first = Reply::Array(vec![Reply::bulk("a")]);
        assert_eq!(export.accept(&first, 0), Ok(None));
        assert_eq!(export.command().unwrap(), ["LRANGE", "k", "1", "2"]);
        assert!(export.accept(&Reply::error("ERR too large"), 0).is_err());
        assert!(export.shrink_page());
        assert_eq!(export.command().unwrap(), ["LRANGE", "k", "1", "1"]);
        assert!(!export.shrink_page());
        assert_eq!(export.abandon(), Some(page("a", false)));
    }
}
