//! The replication position of a keyspace that is being imported from a running Redis server.
//!
//! The position is an opaque value in one entry that belongs to no key. It is written in the same
//! log entry as the imported commands, so the two never disagree.

use bytes::Bytes;

use crate::store::key_layout::Tag;
use crate::{Context, Evaluation, KeyPrefix, ReadError, Table};

fn entry_key() -> Bytes {
    KeyPrefix::default().part(0, 0, Tag::Import, &[])
}

/// Returns the stored position; `None` unless an import is in progress.
pub fn import_position(table: &dyn Table) -> Result<Option<Bytes>, ReadError> {
    table.get(&entry_key())
}

impl Evaluation<'_> {
    /// Stores the position of an import. An empty one ends the import.
    pub fn set_import_position(&mut self, position: Bytes) {
        match position.is_empty() {
            true => self.changes.delete(entry_key()),
            false => self.changes.put(entry_key(), position),
        }
    }
}

impl Context {
    /// Returns the time with which expiry times are compared. It stands still for an importer,
    /// whose source may have renewed a TTL that has passed here, and sends its own deletions.
    #[inline]
    pub(crate) fn expiry_clock_ms(&self) -> u64 {
        if self.is_importer { 0 } else { self.now_ms }
    }

    /// Returns the time until an expiry. For an importer, that may have passed.
    #[inline]
    pub(crate) fn ttl_ms(&self, expires_at_ms: u64) -> u64 {
        expires_at_ms.saturating_sub(self.now_ms)
    }
}

#[cfg(test)]
mod tests {
    use rkv_resp::Reply;

    use super::*;
    use crate::{EmptyTable, Format};

    /// Returns the reply to the last of the commands, which an importer sends at 5,000 ms.
    fn import(commands: &str) -> Reply {
        let context = Context {
            now_ms: 5_000,
            format: Format::V2,
            is_importer: true,
            ..Context::default()
        };
        let mut evaluation = Evaluation::new(&EmptyTable, context);
        let words = |line: &str| Vec::from_iter(line.split(' ').map(|it| it.to_owned().into()));
        let replies = commands
            .split("; ")
            .map(|line| evaluation.run(&words(line)).unwrap());
        replies.fold(Reply::Null, |_, reply| reply)
    }

    #[test]
    fn relative_ttls_of_an_importer_start_now() {
        for command in [
            "hpexpire h 100 fields 1 f",
            "hgetex h px 100 fields 1 f",
            "hsetex h px 100 fields 1 f v",
        ] {
            let reply = import(&format!("hset h f v; {command}; hpexpiretime h fields 1 f"));
            assert_eq!(
                reply,
                Reply::Array(vec![Reply::Integer(5_100)]),
                "{command}"
            );
        }
        assert_eq!(
            import("set k v px 100; pexpiretime k"),
            Reply::Integer(5_100)
        );
    }

    #[test]
    fn importer_sees_no_time_left_after_an_expiry() {
        for command in ["ttl", "pttl"] {
            let of_key = import(&format!("set k v pxat 10; {command} k"));
            assert_eq!(of_key, Reply::Integer(0));
            let of_field = import(&format!(
                "hsetex h pxat 10 fields 1 f v; h{command} h fields 1 f"
            ));
            assert_eq!(of_field, Reply::Array(vec![Reply::Integer(0)]));
        }
    }
}
