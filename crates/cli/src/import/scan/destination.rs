//! The keyspace that receives the keys of one database.

use bytes::Bytes;
use rkv_records::{Content, Record, adjust};

use crate::failure::{Failure, Kind};
use crate::import::sender::{ImportTotals, Sender};
use crate::output::{Output, printable};

/// Sends the records of one database, in a form that the cluster accepts.
pub(super) struct Destination<'a> {
    pub(super) sender: Sender<'a>,
    pub(super) output: Output,
    pub(super) database: u64,
    /// The node's `limits.value_bytes`.
    pub(super) value_bytes: usize,
    /// Whether a key of an unsupported type is skipped, instead of failing the import.
    pub(super) skip_unsupported: bool,
    /// The number of keys of unsupported types.
    pub(super) skipped: u64,
    /// The number of keys that have lost state, and the last of them.
    pub(super) reduced: u64,
    pub(super) last_reduced: Option<Bytes>,
}

impl Destination<'_> {
    pub(super) fn sent(&self) -> ImportTotals {
        self.sender.sent()
    }

    /// Skips a key whose type, as TYPE names it, is not supported. Fails unless that is allowed.
    pub(super) fn skip(&mut self, key: &[u8], kind: &[u8]) -> Result<(), Failure> {
        let reason = format!("type {} is not supported", printable(kind));
        if !self.skip_unsupported {
            let (key, database) = (printable(key), self.database);
            let text = format!(
                "cannot import key '{key}' of database {database}, because {reason}: use \
                 --skip-unsupported to import the rest"
            );
            return Err(Failure::new(Kind::Unsupported, "unsupported", text));
        }
        self.skipped += 1;
        self.warn(key, &format!("skipped, because {reason}"));
        Ok(())
    }

    fn warn(&self, key: &[u8], text: &str) {
        let (key, database) = (printable(key), self.database);
        self.output
            .warn(&format!("key '{key}' of database {database}: {text}"));
    }

    /// Sends a record of any size.
    pub(super) fn push(&mut self, mut record: Record) -> Result<(), Failure> {
        let has_details = matches!(
            record.content,
            Content::Stream(_) | Content::ExpiringHash(_)
        );
        let loss = match has_details && !self.sender.accepts_stream_details() {
            true => adjust::remove_details(&mut record.content),
            false => adjust::clamp_content(&mut record.content),
        };
        if let Some(loss) = loss
            && self.last_reduced.replace(record.key.clone()).as_ref() != Some(&record.key)
        {
            self.reduced += 1;
            self.warn(&record.key, loss);
        }
        while let Some(chunk) = record.take_string_chunk(self.value_bytes) {
            self.sender.push_record(&chunk)?;
        }
        let mut pieces = record.in_pieces();
        pieces.try_for_each(|piece| self.sender.push_record(&piece))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Node;

    #[test]
    fn key_of_a_module_fails_the_import_unless_it_may_be_skipped() {
        // Nothing is sent to the node.
        let node = Node::plain("127.0.0.1:0", None);
        let mut to = Destination {
            sender: Sender::to(&node, "default"),
            output: Output::new(false, true, false),
            database: 2,
            value_bytes: 1,
            skip_unsupported: false,
            skipped: 0,
            reduced: 0,
            last_reduced: None,
        };
        let failure = to.skip(b"doc", b"ReJSON-RL").unwrap_err();
        assert_eq!(failure.kind, Kind::Unsupported);
        for part in ["'doc' of database 2", "ReJSON-RL", "--skip-unsupported"] {
            assert!(failure.message.contains(part), "{failure}");
        }
        to.skip_unsupported = true;
        assert!(to.skip(b"doc", b"ReJSON-RL").is_ok());
        assert_eq!(to.skipped, 1);
    }
}
