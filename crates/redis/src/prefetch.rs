//! Prefetches the entries of a pipeline's next requests.
//!
//! A request for a key begins with waiting for memory, which takes longer than all the rest. The entries of the next few
//! requests are fetched together, so that their waits overlap.

use std::collections::VecDeque;

use bytes::BytesMut;
use rkv_kv::Located;
use rkv_resp::{ProtocolError, Request, RequestParser};

use super::scope::Scope;

/// At most so many requests are ahead.
const REQUESTS: usize = 16;
/// No more are once they measure so much.
const BYTES: usize = 16 << 10;

/// Requests that were parsed and not begun.
#[derive(Debug, Default)]
pub(crate) struct Ahead {
    requests: VecDeque<Known>,
    /// What they measured when they were parsed.
    bytes: usize,
}

/// A request, and where its key lies if somebody has looked.
#[derive(Debug)]
pub(crate) struct Known {
    pub(crate) request: Request,
    pub(crate) located: Option<Located>,
}

impl Ahead {
    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// What is held of the connection's input.
    pub(crate) fn bytes(&self) -> usize {
        match self.is_empty() {
            true => 0,
            false => self.bytes,
        }
    }

    /// The next request: of those that are ahead, else of `input`, where a look is taken ahead if that is allowed.
    pub(crate) fn next(
        &mut self,
        parser: &mut RequestParser,
        input: &mut BytesMut,
        scope: Option<&Scope>,
    ) -> Result<Option<Known>, ProtocolError> {
        if let Some(known) = self.requests.pop_front() {
            return Ok(Some(known));
        }
        let Some(request) = parser.next(input)? else {
            // A connection that waits keeps no memory for it.
            self.requests = VecDeque::new();
            return Ok(None);
        };
        let located = None;
        let first = Known { request, located };
        match scope {
            Some(scope) if !input.is_empty() => {
                self.requests.push_back(first);
                self.look(parser, input, scope);
                Ok(self.requests.pop_front())
            }
            _ => Ok(Some(first)),
        }
    }

    /// The requests that are ahead work in another keyspace than was thought.
    pub(crate) fn forget_places(&mut self) {
        self.requests.iter_mut().for_each(|it| it.located = None);
    }

    fn look(&mut self, parser: &mut RequestParser, input: &mut BytesMut, scope: &Scope) {
        let began = input.len();
        while self.requests.len() < REQUESTS && began - input.len() < BYTES {
            // An error comes again, in its turn.
            let Ok(Some(request)) = parser.next(input) else {
                break;
            };
            let located = None;
            self.requests.push_back(Known { request, located });
        }
        self.bytes = began - input.len();
        if self.requests.len() == 1 {
            return;
        }
        let (engine, keyspace) = (&scope.engine, &scope.keyspace);
        for known in &mut self.requests {
            known.located = key_of(&known.request).map(|key| engine.locate(keyspace, key));
        }
        engine.expect(self.requests.iter().filter_map(|it| it.located.as_ref()));
    }
}

/// The key of a plain GET or SET.
fn key_of(request: &Request) -> Option<&[u8]> {
    match &request.args[..] {
        [name, key] if name.eq_ignore_ascii_case(b"get") => Some(key),
        [name, key, _] if name.eq_ignore_ascii_case(b"set") => Some(key),
        _ => None,
    }
}
