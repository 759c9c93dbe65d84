//! Splits a command on all keys into one part per shard, and combines their replies.

use bytes::Bytes;

use super::{Coordinator, OpenRequest, RETRY_MS, cross_shard};
use crate::event::Failure;
use crate::request::Request;

impl Coordinator {
    /// Creates one part of the request per shard.
    pub(super) fn ask_parts(&mut self, now: u64, parent: u64, parts: Vec<(u16, u16)>) {
        let Some(open) = self.open.get_mut(&parent) else {
            return;
        };
        // From here on the request may be applied.
        open.is_unsure |= open.is_write;
        let part = |slots| OpenRequest {
            request_id: open.request_id,
            keyspace: open.keyspace.clone(),
            body: open.body.clone(),
            is_write: open.is_write,
            until_ms: open.until_ms,
            due: now,
            is_script: open.is_script,
            extension_ms: open.extension_ms,
            is_stale: open.is_stale,
            part_of: Some((parent, slots)),
            ..OpenRequest::default()
        };
        let parts: Vec<OpenRequest> = parts.into_iter().map(part).collect();
        for part in parts {
            let number = self.insert(part);
            if let Some(open) = self.open.get_mut(&parent) {
                open.parts.insert(number, None);
            }
        }
        self.wake(parent, u64::MAX);
    }

    pub(super) fn part_ended(&mut self, parent: u64, part: u64, result: Result<Bytes, Failure>) {
        let Some(open) = self.open.get_mut(&parent) else {
            return;
        };
        match result {
            Ok(body) => {
                open.parts.insert(part, Some(body));
                let parts: Option<Vec<Bytes>> = open.parts.values().cloned().collect();
                let request = Request::decode(open.body.clone());
                if let Some((parts, request)) = parts.zip(request) {
                    let body = cross_shard::together(&request, &parts, parent);
                    self.end(parent, Ok(body));
                }
            }
            // Other parts may have been applied.
            Err(Failure::NoLeader) if open.is_write => self.end(parent, Err(Failure::Unknown)),
            Err(failure) => self.end(parent, Err(failure)),
        }
    }

    /// Restarts all parts of a request because the shard boundaries have changed.
    pub(super) fn restart_parts(&mut self, now: u64, parent: u64) {
        let parts = self.open.get_mut(&parent);
        let parts = parts.map(|open| std::mem::take(&mut open.parts));
        for part in parts.unwrap_or_default().into_keys() {
            self.remove(part);
        }
        self.wake(parent, now + RETRY_MS);
    }
}
