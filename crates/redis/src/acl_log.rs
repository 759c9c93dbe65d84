//! ACL LOG: what this node has refused to users. As in Redis, what is refused again within a minute is counted.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_resp::Reply;
use rkv_resp::frame::detach;

/// So many are kept: Redis's own default.
const ENTRIES: usize = 128;
const COUNTED_WITHIN: Duration = Duration::from_secs(60);
/// So much is kept of what was refused.
const OBJECT_BYTES: usize = 128;

/// The latest refusals.
#[derive(Default)]
pub(crate) struct AclLog {
    next_id: AtomicU64,
    /// The latest first.
    entries: Mutex<VecDeque<Entry>>,
}

/// What was refused.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Refused {
    /// `command`, `key`, `channel`, `keyspace` or `auth`.
    pub(crate) reason: &'static str,
    /// Whether it stood in a MULTI.
    pub(crate) is_in_multi: bool,
    pub(crate) object: Bytes,
    pub(crate) user: String,
}

struct Entry {
    id: u64,
    refused: Refused,
    count: i64,
    first: Instant,
    last: Instant,
    /// As CLIENT LIST has it.
    client: String,
}

impl AclLog {
    /// Notes that something was refused to `client`.
    pub(crate) fn add(&self, mut refused: Refused, client: String) {
        refused.object = detach(
            &refused
                .object
                .slice(..refused.object.len().min(OBJECT_BYTES)),
        );
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let is_again =
            |it: &Entry| it.refused == refused && now.duration_since(it.last) < COUNTED_WITHIN;
        let before = entries.iter().position(is_again);
        let entry = match before.and_then(|at| entries.remove(at)) {
            Some(before) => Entry {
                count: before.count + 1,
                last: now,
                client,
                ..before
            },
            None => Entry {
                id: self.next_id.fetch_add(1, Ordering::Relaxed),
                refused,
                count: 1,
                first: now,
                last: now,
                client,
            },
        };
        entries.push_front(entry);
        entries.truncate(ENTRIES);
    }

    /// ACL LOG
    pub(crate) fn get(&self, count: usize, wall_ms: u64) -> Reply {
        let entries = self.entries.lock();
        let told = entries.iter().take(count).map(|it| it.reply(wall_ms));
        Reply::Array(told.collect())
    }

    /// ACL LOG RESET
    pub(crate) fn reset(&self) {
        self.entries.lock().clear();
    }
}

impl Entry {
    fn reply(&self, wall_ms: u64) -> Reply {
        let Refused {
            reason,
            is_in_multi,
            object,
            user,
        } = &self.refused;
        let context = if *is_in_multi { "multi" } else { "toplevel" };
        let at_ms = |at: Instant| {
            let age_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
            let at_ms = wall_ms.saturating_sub(age_ms);
            Reply::Integer(i64::try_from(at_ms).unwrap_or(i64::MAX))
        };
        let age_s = self.first.elapsed().as_millis() as f64 / 1_000.0;
        let id = i64::try_from(self.id).unwrap_or(i64::MAX);
        let fields = [
            ("count", Reply::Integer(self.count)),
            ("reason", Reply::bulk(*reason)),
            ("context", Reply::bulk(context)),
            ("object", Reply::Bulk(object.clone())),
            ("username", Reply::bulk(user.clone())),
            ("age-seconds", Reply::Double(age_s)),
            ("client-info", Reply::bulk(self.client.clone())),
            ("entry-id", Reply::Integer(id)),
            ("timestamp-created", at_ms(self.first)),
            ("timestamp-last-updated", at_ms(self.last)),
        ];
        let fields = fields.map(|(name, value)| (Reply::bulk(name), value));
        Reply::Map(fields.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a client that tries again and again pushes all others out of the log.
    #[test]
    fn what_is_refused_again_is_counted() {
        let log = AclLog::default();
        let refused = |object: &str| Refused {
            reason: "key",
            is_in_multi: false,
            object: object.to_owned().into(),
            user: "ann".to_owned(),
        };
        for object in ["a", "b", "a"] {
            log.add(refused(object), "id=1".to_owned());
        }
        let counts = |log: &AclLog| {
            let entries = log.entries.lock();
            let told = entries
                .iter()
                .map(|it| (it.refused.object.clone(), it.count));
            told.collect::<Vec<_>>()
        };
        assert_eq!(counts(&log), [("a".into(), 2), ("b".into(), 1)]);
        for number in 0..ENTRIES {
            log.add(refused(&format!("c{number}")), String::new());
        }
        assert_eq!(log.entries.lock().len(), ENTRIES);
        log.reset();
        assert!(counts(&log).is_empty());
    }
}
