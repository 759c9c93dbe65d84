//! Requests that are evaluated on a separate thread: scripts and reads of all keys. The driver
//! keeps running meanwhile, so a long script does not cost the leader its leadership.

use std::sync::Arc;

use rkv_scripts::Scripts;
use rkv_storage::Store;

use crate::evaluate::{EvalContext, Evaluated, evaluate};
use crate::outcome::Outcome;
use crate::overlay::{Layer, StoredTable};
use crate::prefix_map::PrefixMap;
use crate::request::Request;

#[doc(hidden)]
pub use crate::compat::job_names::*;

/// A leader's appended but unapplied writes, with the resulting key count and last ID.
#[derive(Clone)]
pub(crate) struct Unapplied {
    pub(crate) layer: Layer,
    pub(crate) keys: i64,
    pub(crate) last_id: u64,
}

impl Unapplied {
    /// Adds the outcome of the entry at `index`.
    pub(crate) fn add(&mut self, index: u64, outcome: Outcome) {
        if outcome.empties {
            self.layer.empty(index);
            self.keys = 0;
        }
        self.keys += outcome.keys;
        self.last_id = outcome.last_id;
        self.layer.write(index, outcome.writes);
    }
}

/// Requests together with the state that they read. During the evaluation the leader appends
/// nothing else. Entries that it applies meanwhile are already in `above`, so it is harmless to see
/// them in the store too.
pub struct Job {
    pub(crate) number: u64,
    pub(crate) requests: Vec<Request>,
    pub(crate) above: Unapplied,
    pub(crate) fresh: Layer,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) prefix_map: Arc<PrefixMap>,
    pub(crate) setting: EvalContext,
}

/// The result of a [`Job`].
pub struct JobResult {
    pub(crate) number: u64,
    pub(crate) results: Vec<Result<Evaluated, String>>,
}

impl Job {
    /// Evaluates the requests in order. Each sees the writes of the earlier ones.
    pub fn run(self, scripts: &mut Scripts) -> JobResult {
        let Job {
            number,
            requests,
            mut above,
            fresh,
            store,
            prefix_map,
            mut setting,
        } = self;
        let stored = StoredTable {
            store: &*store,
            prefix_map: &prefix_map,
        };
        let evaluate_one = |request: &Request| {
            (setting.keys, setting.last_id) = (above.keys, above.last_id);
            setting.seed = setting.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
            let layers = [&above.layer, &fresh];
            let evaluated = evaluate(request, &layers, &stored, setting, Some(scripts))?;
            above.add(u64::MAX, evaluated.outcome.clone());
            Ok(evaluated)
        };
        let results = requests.iter().map(evaluate_one).collect();
        JobResult { number, results }
    }

    /// Returns the result for a job whose thread has failed.
    pub(crate) fn failed(number: u64, requests: usize) -> JobResult {
        let text = "ERR the script could not be run; none of its writes were applied";
        let results = (0..requests).map(|_| Err(text.to_owned())).collect();
        JobResult { number, results }
    }

    /// Returns the job's number and its number of requests.
    pub(crate) fn size(&self) -> (u64, usize) {
        (self.number, self.requests.len())
    }
}
