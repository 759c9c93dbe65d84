//! Executes a Rust client's batch of gets or puts.
//!
//! Each key is authorised and coordinated like a single request. All keys start in one turn, so
//! they share the coordinator's batches.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::batch::{KeyResult, MAX_BATCH_KEYS, write_results};
use rkv_messages::items::read_items;
use rkv_messages::request::{Reply, Request};

use crate::clients::{plain_values, quorum};
use crate::raft::admission::Admission;
use crate::reply::{self, Done};

/// Maximum total size of the values in one reply.
const MAX_REPLY_BYTES: usize = 8 << 20;

/// The results of a batch so far.
struct Results {
    all: Vec<KeyResult>,
    missing: usize,
    value_bytes: usize,
    done: Option<(Reply, Done)>,
}

/// Starts a batch, given the encoded request and items. `authorize` checks the request of one key.
/// `done` is called exactly once.
pub(super) fn begin(
    admission: &Admission<'_>,
    (command, body): (Bytes, Bytes),
    authorize: impl Fn(&Request) -> Result<(), String>,
    done: Done,
) {
    let node_core = admission.node_core;
    let Some(requests) = decode(&command, body) else {
        let text = format!("a batch must consist of 1 to {MAX_BATCH_KEYS} gets or puts");
        return done(reply::usage("bad_command", text), Bytes::new());
    };
    let is_strong = plain_values::is_strong_value_request(node_core, &requests[0].0);
    let results = Arc::new(Mutex::new(Results {
        all: vec![KeyResult::Done; requests.len()],
        missing: requests.len(),
        value_bytes: 0,
        done: Some((reply::executed_here(node_core), done)),
    }));
    for (index, (request, value)) in requests.into_iter().enumerate() {
        let results = results.clone();
        let done = move |reply, value| record(&results, index, reply, value);
        if let Err(text) = authorize(&request) {
            done(reply::no_permission(text), Bytes::new());
        } else if is_strong {
            plain_values::execute(admission, request, value, done);
        } else {
            quorum::begin(node_core, request, value, admission.timeout, Box::new(done));
        }
    }
}

/// Returns the request and the value of each key. `None` if the batch is invalid or empty.
fn decode(command: &[u8], body: Bytes) -> Option<Vec<(Request, Bytes)>> {
    let template: Request = rkv_ring::msgpack::from_slice(command).ok()?;
    let items = read_items(body).ok()?;
    if !(1..=MAX_BATCH_KEYS).contains(&items.len()) {
        return None;
    }
    let with_key = |(own_key, value): (Bytes, Bytes)| {
        let mut request = template.clone();
        let (Request::Get { key, .. } | Request::Put { key, .. }) = &mut request else {
            return None;
        };
        *key = own_key;
        Some((request, value))
    };
    items.into_iter().map(with_key).collect()
}

/// Records the result of one key, and replies if it is the last.
fn record(results: &Mutex<Results>, index: usize, reply: Reply, value: Bytes) {
    let mut results = results.lock();
    results.all[index] = match reply {
        Reply::Refused(error) => KeyResult::Failed(error),
        Reply::Got { found: true, .. } if results.value_bytes + value.len() > MAX_REPLY_BYTES => {
            KeyResult::TooLarge
        }
        Reply::Got { found: true, .. } => {
            results.value_bytes += value.len();
            KeyResult::Value(value)
        }
        _ => KeyResult::Done,
    };
    results.missing -= 1;
    if results.missing == 0
        && let Some((reply, done)) = results.done.take()
    {
        let body = write_results(&results.all);
        drop(results);
        done(reply, body);
    }
}
