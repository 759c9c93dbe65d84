//! Requests that are evaluated on a worker thread, because they exceed the inline budget. The
//! driver keeps running meanwhile, so a long request does not cost the leader its leadership.

use std::sync::Arc;
use std::time::{Duration, Instant};

use rkv_resp::Reply;
use rkv_scripts::Scripts;
use rkv_storage::Store;
use rkv_types::BlockCache;
use rkv_types::reclaim::access::AccessTable;

use crate::evaluate::budget;
use crate::evaluate::import::ImportRole;
use crate::evaluate::outcome::Outcome;
use crate::evaluate::{EvalContext, Evaluated, ScriptNode, Source, evaluate_within};
use crate::request::{ReplyBuffer, Request, RequestTraits};
use crate::store::overlay::{Layer, Layered, StoredTable};
use crate::store::prefix_map::PrefixMap;
use crate::store::read_view::{ReadView, WrittenSlots};

#[doc(hidden)]
pub use crate::compat::job_names::*;

/// The time after which a job starts no further request, so that the results so far are not held
/// back.
const MAX_JOB_TIME: Duration = Duration::from_millis(250);
/// The same limit on the size of the results.
const MAX_JOB_BYTES: usize = 1 << 20;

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

/// A request in a job.
pub(crate) struct JobRequest {
    pub(crate) request: Request,
    /// See [`crate::EncodedRequest::into_batch`].
    pub(crate) is_batch: bool,
    /// See [`crate::EncodedRequest::without_touching`].
    pub(crate) is_no_touch: bool,
}

impl JobRequest {
    pub(crate) fn new(request: Request, traits: RequestTraits) -> JobRequest {
        JobRequest {
            request,
            is_batch: traits.is_batch,
            is_no_touch: traits.is_no_touch,
        }
    }
}

/// The state that a job sees.
pub(crate) enum Visibility {
    /// All appended entries. During the job the leader appends nothing else. Entries that it
    /// applies meanwhile are already among these writes, so it is harmless to see them in the store
    /// too.
    Appended(Unapplied),
    /// The applied state, for one read. The replica keeps applying entries, and marks their slots.
    Applied(Arc<WrittenSlots>),
}

/// Requests together with the state that they read.
pub struct Job {
    pub(crate) number: u64,
    pub(crate) requests: Vec<JobRequest>,
    pub(crate) visibility: Visibility,
    pub(crate) fresh: Layer,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) prefix_map: Arc<PrefixMap>,
    pub(crate) setting: EvalContext,
    pub(crate) accesses: Option<Arc<AccessTable>>,
    /// Set by the worker that runs the job.
    pub(crate) node: Option<Arc<dyn ScriptNode>>,
    /// Set by the driver.
    pub(crate) subscribers: Option<Arc<dyn crate::Subscribers>>,
}

/// The result of a [`Job`].
pub struct JobResult {
    pub(crate) number: u64,
    /// The results of the first requests. Empty if a read conflicted with a write.
    pub(crate) results: Vec<Result<Evaluated, String>>,
    /// The requests that were not started.
    pub(crate) rest: Vec<JobRequest>,
}

impl Job {
    /// Evaluates the requests in order. Each sees the writes of the earlier ones.
    pub fn run(mut self, scripts: &mut Scripts) -> JobResult {
        let mut requests = std::mem::take(&mut self.requests).into_iter();
        let (started, mut bytes, mut results) = (Instant::now(), 0, Vec::new());
        while let Some(result) = requests.next().and_then(|it| self.evaluate(&it, scripts)) {
            bytes += result.as_ref().map_or(0, |it| it.outcome.bytes());
            let is_last =
                requests.len() == 0 || bytes >= MAX_JOB_BYTES || started.elapsed() >= MAX_JOB_TIME;
            if let (false, Ok(evaluated), Visibility::Appended(above)) =
                (is_last, &result, &mut self.visibility)
            {
                above.add(u64::MAX, evaluated.outcome.clone());
                (self.setting.keys, self.setting.last_id) = (above.keys, above.last_id);
                if let Some(state) = &evaluated.outcome.mirror {
                    self.setting.mirror.state = **state;
                }
                if let Some(is_importing) = evaluated.is_importing {
                    self.setting.import = ImportRole::of_client(is_importing);
                }
                self.setting.seed = self.setting.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
            }
            results.push(result);
            if is_last {
                break;
            }
        }
        JobResult {
            number: self.number,
            results,
            rest: requests.collect(),
        }
    }

    /// Evaluates one request under the configured limits; `None` if it conflicts with a write.
    fn evaluate(
        &self,
        JobRequest {
            request,
            is_batch,
            is_no_touch,
        }: &JobRequest,
        scripts: &mut Scripts,
    ) -> Option<Result<Evaluated, String>> {
        let (mut setting, accesses) = (self.setting, self.accesses.as_deref());
        setting.is_no_touch = *is_no_touch;
        let budget = match request.endpoint_body(rkv_changes::Endpoint::MirrorWrite) {
            // The source has accepted these writes, and a rejected step would only be repeated.
            Some(_) => budget::unlimited(),
            None => budget::full(&setting.limits, *is_batch),
        };
        let stored = StoredTable::new(&*self.store, &self.prefix_map).metered(&budget);
        let blocks = BlockCache::default();
        match &self.visibility {
            Visibility::Applied(written) => {
                let layers = &[&self.fresh];
                let table = Layered { layers, stored };
                let view = ReadView::new(&table, written, request.commands.len() == 1);
                let table = &view;
                let source = Source {
                    table,
                    stored,
                    blocks,
                    accesses,
                    node: None,
                    subscribers: None,
                };
                let result = evaluate_within(request, source, setting, None, &budget);
                (!view.has_conflict()).then_some(result)
            }
            Visibility::Appended(above) => {
                let layers = &[&above.layer, &self.fresh];
                let table = Layered { layers, stored };
                let mut source = Source::of(&table, blocks).recording(accesses);
                source.node = self.node.as_deref();
                source.subscribers = self.subscribers.as_deref();
                Some(
                    match evaluate_within(request, source, setting, Some(scripts), &budget) {
                        Ok(mut evaluated) => {
                            // The replies of a read stay out of the log.
                            if evaluated.outcome.changes() || !request.only_reads() {
                                evaluated.encoded = Some(evaluated.outcome.encode());
                            }
                            Ok(evaluated)
                        }
                        Err(text) if budget.exceeded().is_some() && request.is_one_script() => {
                            Ok(aborted_script(request, text, setting.last_id))
                        }
                        Err(text) => Err(text),
                    },
                )
            }
        }
    }

    /// Returns the result for a job whose thread has failed.
    pub(crate) fn failed(number: u64, requests: usize) -> JobResult {
        let text = "ERR the request could not be evaluated; none of its writes were applied";
        let results = (0..requests).map(|_| Err(text.to_owned())).collect();
        let rest = Vec::new();
        JobResult {
            number,
            results,
            rest,
        }
    }

    /// Returns the job's number and its number of requests.
    pub(crate) fn size(&self) -> (u64, usize) {
        (self.number, self.requests.len())
    }
}

/// Returns the outcome of a script that exceeded its budget. It is logged like that of any other
/// aborted script, so that a duplicate of the request cannot succeed.
fn aborted_script(request: &Request, text: String, last_id: u64) -> Evaluated {
    let mut replies = ReplyBuffer::default();
    replies.push(&Reply::error(text), request.protocol);
    Evaluated {
        outcome: Outcome {
            last_id,
            replies: replies.encode(),
            ..Outcome::default()
        },
        is_error: true,
        ..Evaluated::default()
    }
}

#[cfg(test)]
mod tests;
