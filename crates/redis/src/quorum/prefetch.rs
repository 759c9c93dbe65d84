//! Prefetches the entries for the next requests of a pipeline.
//!
//! Memory latency dominates the cost of a key lookup. Fetching the entries for several requests
//! together overlaps their cache misses.

use std::collections::VecDeque;

use bytes::BytesMut;
use rkv_kv::Located;
use rkv_resp::{ProtocolError, Request, RequestParser};

use crate::server::scope::Scope;

/// Maximum number of requests parsed ahead.
const MAX_REQUESTS: usize = 16;
/// Look-ahead stops once the parsed requests reach this size.
const MAX_BYTES: usize = 16 << 10;

/// Requests that have been parsed but not started.
#[derive(Debug, Default)]
pub(crate) struct LookAhead {
    requests: VecDeque<ParsedRequest>,
    /// Their size in bytes when they were parsed.
    bytes: usize,
}

/// A request, with the location of its key if that has been computed.
#[derive(Debug)]
pub(crate) struct ParsedRequest {
    pub(crate) request: Request,
    pub(crate) located: Option<Located>,
}

impl LookAhead {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns the number of input bytes that the parsed requests retain.
    pub(crate) fn bytes(&self) -> usize {
        match self.is_empty() {
            true => 0,
            false => self.bytes,
        }
    }

    /// Returns the next request, parsing it from `input` if none is queued. Looks ahead only if
    /// `scope` is given.
    pub(crate) fn next(
        &mut self,
        parser: &mut RequestParser,
        input: &mut BytesMut,
        scope: Option<&Scope>,
    ) -> Result<Option<ParsedRequest>, ProtocolError> {
        if let Some(parsed) = self.requests.pop_front() {
            return Ok(Some(parsed));
        }
        let Some(request) = parser.next(input)? else {
            // Free the queue while the connection is idle.
            self.requests = VecDeque::new();
            return Ok(None);
        };
        let located = None;
        let first = ParsedRequest { request, located };
        match scope {
            // Otherwise the replicas prefetch the keys of each batch.
            Some(scope) if !input.is_empty() && may_be_inline(scope) => {
                self.requests.push_back(first);
                self.look_ahead(parser, input, scope);
                Ok(self.requests.pop_front())
            }
            _ => Ok(Some(first)),
        }
    }

    /// Makes [`LookAhead::next`] return this request again.
    pub(crate) fn put_back(&mut self, parsed: ParsedRequest) {
        if self.is_empty() {
            self.bytes = parsed.request.args.iter().map(|arg| arg.len()).sum();
        }
        self.requests.push_front(parsed);
    }

    /// Discards the key locations after the connection has switched keyspaces.
    pub(crate) fn clear_locations(&mut self) {
        self.requests.iter_mut().for_each(|it| it.located = None);
    }

    fn look_ahead(&mut self, parser: &mut RequestParser, input: &mut BytesMut, scope: &Scope) {
        let began = input.len();
        while self.requests.len() < MAX_REQUESTS && began - input.len() < MAX_BYTES {
            // A parse error recurs when its request is reached.
            let Ok(Some(request)) = parser.next(input) else {
                break;
            };
            let located = None;
            self.requests.push_back(ParsedRequest { request, located });
        }
        self.bytes = began - input.len();
        if self.requests.len() == 1 {
            return;
        }
        let (node_core, keyspace) = (&scope.node_core, &scope.keyspace);
        for parsed in &mut self.requests {
            parsed.located =
                key_of(&parsed.request).map(|key| node_core.records().locate(keyspace, key));
        }
        node_core
            .records()
            .prefetch(self.requests.iter().filter_map(|it| it.located.as_ref()));
    }
}

fn may_be_inline(scope: &Scope) -> bool {
    scope.node_core.records().may_be_inline(&scope.keyspace)
}

/// Returns the key of a plain GET or SET.
fn key_of(request: &Request) -> Option<&[u8]> {
    match &request.args[..] {
        [name, key] if name.eq_ignore_ascii_case(b"get") => Some(key),
        [name, key, _] if name.eq_ignore_ascii_case(b"set") => Some(key),
        _ => None,
    }
}
