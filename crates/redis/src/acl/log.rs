//! ACL LOG: the requests that this node has denied. As in Redis, a denial that repeats within a
//! minute increments the count of its entry.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_resp::Reply;
use rkv_resp::frame::detach;

/// Maximum number of entries, as in Redis by default.
const MAX_ENTRIES: usize = 128;
const MERGE_WINDOW: Duration = Duration::from_secs(60);
/// Maximum stored length of the denied command, key, channel or keyspace name.
const MAX_OBJECT_BYTES: usize = 128;

/// The most recent denials.
#[derive(Default)]
pub(crate) struct AclLog {
    next_id: AtomicU64,
    /// Newest first.
    entries: Mutex<VecDeque<Entry>>,
}

/// A denied request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Denial {
    /// `command`, `key`, `channel`, `keyspace` or `auth`.
    pub(crate) reason: &'static str,
    /// Whether the command was sent inside MULTI.
    pub(crate) is_in_multi: bool,
    pub(crate) object: Bytes,
    pub(crate) user: String,
}

struct Entry {
    id: u64,
    denial: Denial,
    count: i64,
    first: Instant,
    last: Instant,
    /// The client's line in CLIENT LIST.
    client: String,
}

impl AclLog {
    /// Records a denial for `client`.
    pub(crate) fn add(&self, mut denial: Denial, client: String) {
        denial.object = detach(
            &denial
                .object
                .slice(..denial.object.len().min(MAX_OBJECT_BYTES)),
        );
        let now = Instant::now();
        let mut entries = self.entries.lock();
        let is_repeat =
            |it: &Entry| it.denial == denial && now.duration_since(it.last) < MERGE_WINDOW;
        let before = entries.iter().position(is_repeat);
        let entry = match before.and_then(|at| entries.remove(at)) {
            Some(before) => Entry {
                count: before.count + 1,
                last: now,
                client,
                ..before
            },
            None => Entry {
                id: self.next_id.fetch_add(1, Ordering::Relaxed),
                denial,
                count: 1,
                first: now,
                last: now,
                client,
            },
        };
        entries.push_front(entry);
        entries.truncate(MAX_ENTRIES);
    }

    /// ACL LOG
    pub(crate) fn get(&self, count: usize, wall_ms: u64) -> Reply {
        let entries = self.entries.lock();
        let replies = entries.iter().take(count).map(|it| it.reply(wall_ms));
        Reply::Array(replies.collect())
    }

    /// ACL LOG RESET
    pub(crate) fn reset(&self) {
        self.entries.lock().clear();
    }
}

impl Entry {
    fn reply(&self, wall_ms: u64) -> Reply {
        let Denial {
            reason,
            is_in_multi,
            object,
            user,
        } = &self.denial;
        let context = if *is_in_multi { "multi" } else { "toplevel" };
        let at_ms = |at: Instant| {
            let age_ms = u64::try_from(at.elapsed().as_millis()).unwrap_or(u64::MAX);
            Reply::count(wall_ms.saturating_sub(age_ms))
        };
        let age_s = self.first.elapsed().as_millis() as f64 / 1_000.0;
        Reply::fields([
            ("count", Reply::Integer(self.count)),
            ("reason", Reply::bulk(*reason)),
            ("context", Reply::bulk(context)),
            ("object", Reply::Bulk(object.clone())),
            ("username", Reply::bulk(user.clone())),
            ("age-seconds", Reply::Double(age_s)),
            ("client-info", Reply::bulk(self.client.clone())),
            ("entry-id", Reply::count(self.id)),
            ("timestamp-created", at_ms(self.first)),
            ("timestamp-last-updated", at_ms(self.last)),
        ])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_denial_increments_its_entry() {
        let log = AclLog::default();
        let denial = |object: &str| Denial {
            reason: "key",
            is_in_multi: false,
            object: object.to_owned().into(),
            user: "ann".to_owned(),
        };
        for object in ["a", "b", "a"] {
            log.add(denial(object), "id=1".to_owned());
        }
        let counts = |log: &AclLog| {
            let entries = log.entries.lock();
            let replies = entries
                .iter()
                .map(|it| (it.denial.object.clone(), it.count));
            replies.collect::<Vec<_>>()
        };
        assert_eq!(counts(&log), [("a".into(), 2), ("b".into(), 1)]);
        for number in 0..MAX_ENTRIES {
            log.add(denial(&format!("c{number}")), String::new());
        }
        assert_eq!(log.entries.lock().len(), MAX_ENTRIES);
        log.reset();
        assert!(counts(&log).is_empty());
    }
}
