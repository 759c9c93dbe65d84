//! Keeps replies in request order.
//!
//! A request has an entry, identified by its sequence number, from its start until its reply moves
//! to the output. A multi-key request collects its results in that entry.

use std::collections::VecDeque;

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_resp::{Protocol, Reply};

/// How a reply is sent, according to the session's state when the request was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ReplyOptions {
    pub(crate) protocol: Protocol,
    /// The reply is suppressed by CLIENT REPLY.
    pub(crate) is_silent: bool,
    /// The reply acknowledges a write that has not been flushed yet.
    pub(crate) awaits_flush: bool,
    /// CLIENT NO-TOUCH was on.
    pub(crate) is_no_touch: bool,
}

/// The pending replies of one connection.
#[derive(Debug, Default)]
pub(crate) struct ReplyQueue {
    /// The sequence number of the first entry.
    first: u64,
    entries: VecDeque<(ReplyOptions, Entry)>,
    /// The approximate size of the stored replies.
    bytes: usize,
}

#[derive(Debug)]
enum Entry {
    Waiting,
    Counting(Box<Count>),
    Gathering(Box<Gather>),
    Ready(Reply),
}

/// The progress of a request that counts or writes several keys.
#[derive(Debug)]
struct Count {
    /// Whether a successful reply is the count rather than OK.
    replies_with_count: bool,
    left: usize,
    counted: i64,
    failures: Failures,
}

/// The values that an MGET has collected.
#[derive(Debug)]
struct Gather {
    left: usize,
    parts: Vec<Reply>,
    /// Their approximate size.
    bytes: usize,
    /// The values exceeded the limit. They are discarded, but all keys are still awaited.
    is_over_limit: bool,
    failures: Failures,
}

/// The failed keys of one request.
#[derive(Debug)]
struct Failures {
    keys: usize,
    failed: usize,
    /// The most severe error. One that may have applied a write takes precedence.
    error: Option<KvError>,
    /// Whether another key was written, so that no error may say "not applied".
    has_written: bool,
}

impl ReplyQueue {
    /// Returns the number of entries.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the sequence number and reply options of the oldest entry.
    pub(crate) fn first(&self) -> Option<(u64, ReplyOptions)> {
        let (reply_options, _) = self.entries.front()?;
        Some((self.first, *reply_options))
    }

    /// Returns the protocol of the reply to request `number`.
    pub(crate) fn protocol(&self, number: u64) -> Option<Protocol> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        Some(self.entries.get(at)?.0.protocol)
    }

    /// Returns the number of entries that have been removed.
    pub(crate) fn removed(&self) -> u64 {
        self.first
    }

    /// Returns the sequence number of the newest entry.
    pub(crate) fn last(&self) -> Option<u64> {
        Some(self.first + self.entries.len().checked_sub(1)? as u64)
    }

    /// Returns the approximate size of the replies that wait for earlier results.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a request that [`ReplyQueue::reply`] completes later, and returns its number.
    pub(crate) fn open(&mut self, reply_options: ReplyOptions) -> u64 {
        self.push(reply_options, Entry::Waiting)
    }

    /// Adds a request that counts one or more keys through [`ReplyQueue::count`], and returns its
    /// number.
    pub(crate) fn open_count(&mut self, reply_options: ReplyOptions, keys: usize) -> u64 {
        self.push(
            reply_options,
            Entry::Counting(Box::new(Count::of(keys, true))),
        )
    }

    /// Like [`ReplyQueue::open_count`], for a write that replies OK only if all keys succeed.
    pub(crate) fn open_all(&mut self, reply_options: ReplyOptions, keys: usize) -> u64 {
        self.push(
            reply_options,
            Entry::Counting(Box::new(Count::of(keys, false))),
        )
    }

    /// Adds a request that collects `keys` values through [`ReplyQueue::gather`], and returns its
    /// number.
    pub(crate) fn open_gather(&mut self, reply_options: ReplyOptions, keys: usize) -> u64 {
        let gather = Gather {
            left: keys,
            parts: Vec::new(),
            bytes: 0,
            is_over_limit: false,
            failures: Failures::among(keys),
        };
        self.push(reply_options, Entry::Gathering(Box::new(gather)))
    }

    /// Adds a request with a ready reply.
    pub(crate) fn ready(&mut self, reply_options: ReplyOptions, reply: Reply) {
        self.bytes += weight(&reply);
        self.push(reply_options, Entry::Ready(reply));
    }

    /// Sets the reply of request `number`. For a multi-key request, this is the error that aborts
    /// it.
    pub(crate) fn reply(&mut self, number: u64, reply: Reply) {
        let Some(slot) = self.slot(number) else {
            return;
        };
        let before = match slot {
            Entry::Ready(_) => return,
            Entry::Gathering(gather) => gather.bytes,
            Entry::Waiting | Entry::Counting(_) => 0,
        };
        let bytes = weight(&reply);
        *slot = Entry::Ready(reply);
        self.bytes = self.bytes - before + bytes;
    }

    /// Like [`ReplyQueue::count`], for a key that the request writes.
    pub(crate) fn count_write(&mut self, number: u64, counts: Result<bool, KvError>) {
        if let Some(Entry::Counting(count)) = self.slot(number) {
            count.failures.has_written |= counts.is_ok();
        }
        self.count(number, counts);
    }

    /// Records the result for one key of request `number`.
    pub(crate) fn count(&mut self, number: u64, counts: Result<bool, KvError>) {
        let Some(slot) = self.slot(number) else {
            return;
        };
        let Entry::Counting(count) = slot else {
            return;
        };
        count.left -= 1;
        match counts {
            Ok(counts) => count.counted += i64::from(counts),
            Err(error) => count.failures.record(error),
        }
        if count.left == 0 {
            let reply = count.reply();
            let bytes = weight(&reply);
            *slot = Entry::Ready(reply);
            self.bytes += bytes;
        }
    }

    /// Records the value at index `part` of request `number`. The values may total at most
    /// `max_bytes`, unless the request has only one key.
    pub(crate) fn gather(
        &mut self,
        number: u64,
        part: u32,
        value: Result<Option<Bytes>, KvError>,
        max_bytes: usize,
    ) {
        let Some(slot) = self.slot(number) else {
            return;
        };
        let Entry::Gathering(gather) = slot else {
            return;
        };
        let before = gather.bytes;
        gather.take(part as usize, value, max_bytes);
        let mut after = gather.bytes;
        if gather.left == 0 {
            let reply = gather.reply();
            after = weight(&reply);
            *slot = Entry::Ready(reply);
        }
        self.bytes = self.bytes - before + after;
    }

    /// Removes and returns the next reply, if it is ready.
    pub(crate) fn pop_ready(&mut self) -> Option<(ReplyOptions, Reply)> {
        let Some((_, Entry::Ready(_))) = self.entries.front() else {
            return None;
        };
        let (reply_options, Entry::Ready(reply)) = self.entries.pop_front()? else {
            return None;
        };
        self.first += 1;
        self.bytes -= weight(&reply);
        Some((reply_options, reply))
    }

    fn push(&mut self, reply_options: ReplyOptions, slot: Entry) -> u64 {
        self.entries.push_back((reply_options, slot));
        self.first + self.entries.len() as u64 - 1
    }

    fn slot(&mut self, number: u64) -> Option<&mut Entry> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.entries.get_mut(at).map(|(_, slot)| slot)
    }
}

impl Count {
    fn of(keys: usize, replies_with_count: bool) -> Count {
        Count {
            replies_with_count,
            left: keys,
            counted: 0,
            failures: Failures::among(keys),
        }
    }

    /// Returns the count or OK, or the most severe error with the number of failed keys.
    fn reply(&mut self) -> Reply {
        match self.failures.reply() {
            Some(error) => error,
            None if self.replies_with_count => Reply::Integer(self.counted),
            None => Reply::OK,
        }
    }
}

impl Gather {
    fn take(&mut self, part: usize, value: Result<Option<Bytes>, KvError>, max_bytes: usize) {
        self.left -= 1;
        let reply = match value {
            Ok(value) => value.map_or(Reply::Null, Reply::Bulk),
            Err(error) => return self.failures.record(error),
        };
        if self.is_over_limit {
            return;
        }
        if self.parts.len() <= part {
            self.parts.resize(part + 1, Reply::Null);
        }
        self.bytes += weight(&reply);
        self.parts[part] = reply;
        if self.bytes > max_bytes && self.failures.keys > 1 {
            self.is_over_limit = true;
            self.parts = Vec::new();
            self.bytes = 0;
        }
    }

    fn reply(&mut self) -> Reply {
        if let Some(error) = self.failures.reply() {
            return error;
        }
        if self.is_over_limit {
            return Reply::error(
                "BUSY the reply exceeds the connection's buffer limit: request fewer keys at a time",
            );
        }
        Reply::Array(std::mem::take(&mut self.parts))
    }
}

impl Failures {
    fn among(keys: usize) -> Failures {
        Failures {
            keys,
            failed: 0,
            error: None,
            has_written: false,
        }
    }

    fn record(&mut self, error: KvError) {
        self.failed += 1;
        if self.error.is_none() || error.was_maybe_applied() {
            self.error = Some(error);
        }
    }

    fn reply(&mut self) -> Option<Reply> {
        let error = match self.error.take()? {
            // A usage error does not claim that nothing was written, and must not be retried.
            error if self.has_written && error.kind() != "usage" => error.partially_applied(),
            error => error,
        };
        Some(match error {
            error if self.keys == 1 => Reply::error(error.redis_text()),
            error => Reply::error(format!(
                "{} ({} of {} keys failed)",
                error.redis_text(),
                self.failed,
                self.keys
            )),
        })
    }
}

/// Returns the approximate size of a reply in bytes.
pub(crate) fn weight(reply: &Reply) -> usize {
    const EACH: usize = 64;
    match reply {
        Reply::Bulk(bytes) | Reply::Verbatim(bytes) | Reply::Written(bytes) => EACH + bytes.len(),
        Reply::Array(items) | Reply::Set(items) => EACH + items.iter().map(weight).sum::<usize>(),
        Reply::Map(pairs) | Reply::Keyed(pairs) | Reply::Pairs(pairs) => {
            let pair = |(key, value): &(Reply, Reply)| weight(key) + weight(value);
            EACH + pairs.iter().map(pair).sum::<usize>()
        }
        _ => EACH,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: ReplyOptions = ReplyOptions {
        protocol: Protocol::Resp2,
        is_silent: false,
        awaits_flush: false,
        is_no_touch: false,
    };

    fn left(entries: &mut ReplyQueue) -> Vec<Reply> {
        std::iter::from_fn(|| entries.pop_ready())
            .map(|(_, reply)| reply)
            .collect()
    }

    #[test]
    fn replies_are_released_in_request_order() {
        let mut entries = ReplyQueue::default();
        let a = entries.open(PLAIN);
        entries.ready(PLAIN, Reply::PONG);
        let b = entries.open(PLAIN);
        entries.reply(b, Reply::Integer(2));
        assert_eq!(left(&mut entries), []);
        assert!(entries.bytes() > 0, "queued replies are counted");
        entries.reply(a, Reply::OK);
        let expected = [Reply::OK, Reply::PONG, Reply::Integer(2)];
        assert_eq!(left(&mut entries), expected);
        assert_eq!((entries.len(), entries.bytes()), (0, 0));
        let c = entries.open(PLAIN);
        entries.reply(a, Reply::Integer(9));
        assert_eq!(left(&mut entries), [], "a late result is ignored");
        entries.reply(c, Reply::Null);
        assert_eq!(left(&mut entries), [Reply::Null]);
    }

    #[test]
    fn multi_key_write_is_not_applied_only_if_no_key_is() {
        for (other, code) in [
            (Ok(false), "UNKNOWN"),
            (Err(KvError::NotServing), "CLUSTERDOWN"),
        ] {
            let mut entries = ReplyQueue::default();
            let number = entries.open_all(PLAIN, 2);
            entries.count_write(number, Err(KvError::NotServing));
            entries.count_write(number, other);
            let replies = format!("{:?}", left(&mut entries));
            assert!(
                replies.contains(code) && replies.contains("no longer a member"),
                "{replies}"
            );
        }
    }

    #[test]
    fn multi_key_request_reports_count_or_error() {
        let mut entries = ReplyQueue::default();
        let number = entries.open_count(PLAIN, 3);
        entries.count(number, Ok(true));
        entries.count(number, Ok(false));
        assert_eq!(left(&mut entries), []);
        entries.count(number, Ok(true));
        assert_eq!(left(&mut entries), [Reply::Integer(2)]);

        let number = entries.open_count(PLAIN, 2);
        entries.count(number, Err(KvError::NotServing));
        entries.count(number, Ok(true));
        let text = "CLUSTERDOWN this node is no longer a member of its cluster; use another node (1 of 2 keys failed)";
        assert_eq!(left(&mut entries), [Reply::error(text)]);

        let number = entries.open_all(PLAIN, 2);
        entries.count(number, Ok(true));
        entries.count(number, Ok(true));
        assert_eq!(left(&mut entries), [Reply::OK]);
        let number = entries.open_count(PLAIN, 2);
        entries.reply(number, Reply::error("TRYAGAIN"));
        entries.count(number, Ok(true));
        assert_eq!(left(&mut entries), [Reply::error("TRYAGAIN")], "aborted");
    }

    #[test]
    fn mget_values_are_ordered_and_bounded() {
        let value = |text: &'static str| Ok(Some(Bytes::from_static(text.as_bytes())));
        let mut entries = ReplyQueue::default();
        let number = entries.open_gather(PLAIN, 4);
        entries.gather(number, 3, value("d"), 1_000);
        entries.gather(number, 0, value("a"), 1_000);
        assert!(entries.bytes() > 0, "collected values are counted");
        entries.gather(number, 1, Ok(None), 1_000);
        entries.gather(number, 2, value("c"), 1_000);
        let expected = ["a", "", "c", "d"].map(|text| match text {
            "" => Reply::Null,
            text => Reply::bulk(text),
        });
        assert_eq!(left(&mut entries), [Reply::Array(expected.into())]);

        let number = entries.open_gather(PLAIN, 2);
        entries.gather(number, 0, Err(KvError::NotServing), 1_000);
        entries.gather(number, 1, value("b"), 1_000);
        let text = "CLUSTERDOWN this node is no longer a member of its cluster; use another node (1 of 2 keys failed)";
        assert_eq!(left(&mut entries), [Reply::error(text)]);

        let number = entries.open_gather(PLAIN, 3);
        for part in 0..3 {
            entries.gather(number, part, value("large"), 100);
        }
        let text =
            "BUSY the reply exceeds the connection's buffer limit: request fewer keys at a time";
        assert_eq!(left(&mut entries), [Reply::error(text)]);
        let number = entries.open_gather(PLAIN, 1);
        entries.gather(number, 0, value("large"), 1);
        let only = Reply::Array(vec![Reply::bulk("large")]);
        assert_eq!(left(&mut entries), [only], "as GET");
        assert_eq!((entries.len(), entries.bytes()), (0, 0));
    }
}
