//! Reads and writes many keys with one request per node.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use rkv_messages::batch::{BATCH_SERVICE, KeyResult, MAX_BATCH_KEYS, read_results};
use rkv_messages::items::ItemsWriter;
use rkv_messages::request::{Remedy, Request};
use rkv_ring::Slot;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

use crate::client::{Client, ttl_ms, unexpected_reply};
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::dispatch::routing::First;
use crate::dispatch::target::Target;
use crate::error::{Error, Result};
use crate::outcome::{ReadOptions, WriteOptions};

/// Maximum number of keys in the in-flight batches of one client. Further batches wait.
pub(crate) const MAX_KEYS_IN_FLIGHT: usize = 2_048;
/// A batch counts as at least one key per this many bytes.
const BYTES_PER_KEY: usize = 16 << 10;
/// Maximum size of the keys and values of a batch. A larger entry is sent as a single request.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Maximum number of a batch's keys that are concurrently sent as single requests.
const MAX_SINGLE_REQUESTS: usize = 32;

/// A key and the value to write, which is empty for a read.
type Entry = (Bytes, Bytes);
/// The result for one key. A write has no value.
type KeyOutcome = Result<Option<Bytes>>;

/// The operation that a batch applies to each key.
#[derive(Clone, Copy)]
enum Access {
    Get(ReadOptions),
    Put(WriteOptions),
}

/// The entries that are sent together, as indexes.
#[derive(Default)]
struct Batch {
    indexes: Vec<usize>,
    bytes: usize,
}

/// The state of a key after its batch has completed.
enum Progress {
    Done(KeyOutcome),
    /// A single request may succeed. The error applies if there is no time for one.
    Retry(Error),
    /// The key needs a single request.
    Single,
}

/// The timeout that the batches of one call share. It restarts with every final result, so a call
/// of any size can complete, and a stalled call fails after one timeout.
struct Pace {
    timeout: Duration,
    last_result: Mutex<Instant>,
    /// Lets one batch at a time wait for permits, so that a large call does not starve the others.
    turn: tokio::sync::Mutex<()>,
}

impl Pace {
    fn new(timeout: Duration) -> Pace {
        Pace {
            timeout,
            last_result: Mutex::new(Instant::now()),
            turn: tokio::sync::Mutex::new(()),
        }
    }

    /// Returns the time for the next request. Fails if the timeout has expired.
    fn left(&self) -> Result<Duration> {
        let left = self
            .timeout
            .saturating_sub(self.last_result.lock().elapsed());
        match left.is_zero() {
            true => Err(Error::Timeout(self.timeout)),
            false => Ok(left.max(Duration::from_millis(1))),
        }
    }

    /// Restarts the timeout, unless all results show that the cluster is unavailable.
    fn record(&self, results: &[(usize, KeyOutcome)]) {
        let is_stall = |error: &Error| error.is_retryable() || error.was_maybe_applied();
        if results
            .iter()
            .any(|(_, it)| !it.as_ref().is_err_and(is_stall))
        {
            *self.last_result.lock() = Instant::now();
        }
    }

    async fn acquire<'a>(
        &self,
        permits: &'a Semaphore,
        count: usize,
    ) -> Result<SemaphorePermit<'a>> {
        let _turn = self.turn.lock().await;
        let mut acquired = pin!(permits.acquire_many(count as u32));
        loop {
            if let Ok(permit) = timeout(self.left()?, &mut acquired).await {
                return permit.map_err(|closed| Error::Unreachable(closed.to_string()));
            }
        }
    }
}

/// # Many keys
impl Client {
    /// Reads many keys, and returns the result of each in the same order. Works like one
    /// [`get`](Client::get) per key, so the values are not a snapshot.
    ///
    /// The keys are grouped by node, in batches of up to 256. The timeout restarts whenever a key
    /// gets its result. Once it expires, all remaining keys fail.
    #[must_use = "each key has its own result"]
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Vec<Result<Option<Bytes>>> {
        self.get_many_with(keys, &ReadOptions::default()).await
    }

    /// Like [`get_many`](Client::get_many), with explicit quorums and timeout.
    #[must_use = "each key has its own result"]
    pub async fn get_many_with(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        options: &ReadOptions,
    ) -> Vec<Result<Option<Bytes>>> {
        let entries = collect_entries(keys.into_iter().map(|key| (key, Bytes::new())));
        self.access_many(Access::Get(*options), entries).await
    }

    /// Writes many values, and returns the result of each in the same order. Works like one
    /// [`put`](Client::put) per key, so some may fail while others succeed. Of several values for
    /// one key, the last is written.
    ///
    /// The keys are grouped by node, in batches of up to 256. The timeout restarts whenever a key
    /// gets its result. Once it expires, all remaining keys fail.
    ///
    /// ```no_run
    /// # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
    /// for result in client.put_many([("ann", "1"), ("bob", "2")]).await {
    ///     result?;
    /// }
    /// let values = client.get_many(["ann", "eve"]).await;
    /// assert_eq!(values, [Ok(Some("1".into())), Ok(None)]);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use = "each key has its own result"]
    pub async fn put_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
    ) -> Vec<Result<()>> {
        self.put_many_with(entries, &WriteOptions::default()).await
    }

    /// Like [`put_many`](Client::put_many), with explicit quorums, TTL and timeout.
    #[must_use = "each key has its own result"]
    pub async fn put_many_with(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
        options: &WriteOptions,
    ) -> Vec<Result<()>> {
        let entries = collect_entries(entries);
        let results = self.access_many(Access::Put(*options), entries).await;
        results.into_iter().map(|it| it.map(drop)).collect()
    }

    async fn access_many(&self, access: Access, entries: Vec<Entry>) -> Vec<KeyOutcome> {
        // The keys of a batch run concurrently, so only the last entry of each key is sent.
        let mut last = BTreeMap::new();
        for (index, (key, _)) in entries.iter().enumerate() {
            last.insert(key, index);
        }
        let sent: Vec<usize> = entries.iter().map(|(key, _)| last[key]).collect();
        let distinct = (0..entries.len()).filter(|index| sent[*index] == *index);
        let batches = self.group_by_node(&entries, distinct);
        let pace = match self.timeout_for(access.timeout()) {
            Ok(timeout) => Pace::new(timeout),
            Err(error) => return vec![Err(error); entries.len()],
        };
        let mut running = Vec::new();
        for batch in &batches {
            running.push(self.run_batch(access, &entries, batch, &pace));
        }
        let mut results = vec![Ok(None); entries.len()];
        for (index, result) in join_all(running).await.into_iter().flatten() {
            results[index] = result;
        }
        sent.into_iter().map(|at| results[at].clone()).collect()
    }

    /// Groups entries by the node that a single request with default quorums would go to.
    fn group_by_node(&self, entries: &[Entry], indexes: impl Iterator<Item = usize>) -> Vec<Batch> {
        let (routing, lost) = (self.shared().routing.load(), self.shared().calls.lost());
        let first = First::Any {
            replicas: 1,
            number: 0,
        };
        let (mut full, mut open) = (Vec::new(), BTreeMap::<_, Batch>::new());
        for index in indexes {
            let (key, value) = &entries[index];
            let bytes = key.len() + value.len();
            let cut_off = self.shared().splits.cut_off_from(|| self.target_of(key));
            let nodes = routing.candidates(key, 0, first, |node| {
                lost.contains(node)
                    || cut_off.contains(node)
                    || self.shared().distances.is_distant(node)
            });
            let batch = open.entry(nodes.first().map(|it| &it.name)).or_default();
            let is_full =
                batch.indexes.len() == MAX_BATCH_KEYS || batch.bytes + bytes > MAX_BATCH_BYTES;
            if is_full && !batch.indexes.is_empty() {
                full.push(std::mem::take(batch));
            }
            batch.indexes.push(index);
            batch.bytes += bytes;
        }
        full.extend(open.into_values());
        full
    }

    /// Sends a batch, and then single requests for the keys that need one. Returns each result with
    /// its index.
    async fn run_batch(
        &self,
        access: Access,
        entries: &[Entry],
        batch: &Batch,
        pace: &Pace,
    ) -> Vec<(usize, KeyOutcome)> {
        let weight = batch.indexes.len().max(batch.bytes / BYTES_PER_KEY);
        let permits = pace.acquire(&self.inner().batch_keys, weight.min(MAX_KEYS_IN_FLIGHT));
        let permits = permits.await;
        let sent = match &permits {
            Ok(_) => self.send_batch(access, entries, batch, pace).await,
            Err(error) => Err(error.clone()),
        };
        let progress = sent.unwrap_or_else(|error| {
            let failed = |_| Progress::Done(Err(error.clone()));
            (0..batch.indexes.len()).map(failed).collect()
        });
        let (mut results, mut singles) = (Vec::new(), Vec::new());
        for (&index, progress) in batch.indexes.iter().zip(progress) {
            match progress {
                Progress::Done(result) => results.push((index, result)),
                Progress::Retry(error) => singles.push((index, Some(error))),
                Progress::Single => singles.push((index, None)),
            }
        }
        pace.record(&results);
        for some in singles.chunks(MAX_SINGLE_REQUESTS) {
            let mut running = Vec::new();
            for (index, error) in some {
                running.push(async move {
                    let result = match pace.left() {
                        Ok(left) => self.access_one(access, &entries[*index], left).await,
                        Err(expired) => Err(error.clone().unwrap_or(expired)),
                    };
                    (*index, result)
                });
            }
            let done = join_all(running).await;
            pace.record(&done);
            results.extend(done);
        }
        results
    }

    async fn send_batch(
        &self,
        access: Access,
        entries: &[Entry],
        batch: &Batch,
        pace: &Pace,
    ) -> Result<Vec<Progress>> {
        let timeout = pace.left()?;
        let all_single = || batch.indexes.iter().map(|_| Progress::Single).collect();
        if batch.indexes.len() == 1 {
            return Ok(all_single());
        }
        let mut body = ItemsWriter::new();
        for (key, value) in batch.indexes.iter().map(|index| &entries[*index]) {
            body.push(key, value);
        }
        let is_get = matches!(access, Access::Get(_));
        let name = if is_get { "get_many" } else { "put_many" };
        let request = access.request(self.space())?;
        let key = entries[batch.indexes[0]].0.clone();
        let keys = batch.indexes.iter().map(|index| &entries[*index].0);
        let operation = Operation {
            target: Some(self.target_of(&key)),
            key,
            value: body.finish(),
            is_repeatable: is_get,
            written: match access {
                Access::Get(_) => WrittenKeys::default(),
                Access::Put(_) => WrittenKeys::all(self.space().as_deref(), keys),
            },
            ..Operation::of_service(name, BATCH_SERVICE, &request, timeout)?
        };
        let body = match self.run(&operation).await {
            Ok((_, body)) => body,
            // An older node does not know the service, or checks it as a user-defined one.
            Err(error)
                if error.has_reason("no_such_service") || error.has_reason("no_permission") =>
            {
                return Ok(all_single());
            }
            Err(error) => return Err(error),
        };
        let results = read_results(body).ok();
        let results = results.filter(|results| results.len() == batch.indexes.len());
        let results = results.ok_or_else(|| operation.bad_reply(unexpected_reply()))?;
        Ok(results.into_iter().map(|it| self.progress(it)).collect())
    }

    fn target_of(&self, key: &[u8]) -> Target {
        Target {
            keyspace: self.space(),
            slot: Some(Slot::of(key)),
        }
    }

    fn progress(&self, result: KeyResult) -> Progress {
        match result {
            KeyResult::Done => Progress::Done(Ok(None)),
            KeyResult::Value(value) => Progress::Done(Ok(Some(value))),
            KeyResult::TooLarge => Progress::Single,
            KeyResult::Failed(failure) => {
                let is_redirect = failure.remedy == Remedy::Elsewhere;
                let error = Error::from(*failure);
                match is_redirect || self.inner().dispatcher.retry.after(1, &error).is_some() {
                    true => Progress::Retry(error),
                    false => Progress::Done(Err(error)),
                }
            }
        }
    }

    async fn access_one(&self, access: Access, entry: &Entry, timeout: Duration) -> KeyOutcome {
        let (key, value) = entry;
        match access {
            Access::Get(options) => Ok(self.get_with(key, &options.timeout(timeout)).await?.value),
            Access::Put(options) => {
                let options = options.timeout(timeout);
                self.put_with(key, value.clone(), &options).await?;
                Ok(None)
            }
        }
    }
}

impl Access {
    fn timeout(self) -> Option<Duration> {
        match self {
            Access::Get(options) => options.timeout,
            Access::Put(options) => options.timeout,
        }
    }

    /// Returns the request that the node executes for each key.
    fn request(self, keyspace: Option<String>) -> Result<Request> {
        let key = Bytes::new();
        Ok(match self {
            Access::Get(ReadOptions { n, r, pr, .. }) => Request::Get {
                keyspace,
                key,
                n,
                r,
                pr,
            },
            Access::Put(WriteOptions { n, w, pw, ttl, .. }) => Request::Put {
                keyspace,
                key,
                ttl_ms: ttl.map(ttl_ms).transpose()?,
                n,
                w,
                pw,
            },
        })
    }
}

fn collect_entries(
    entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Into<Bytes>)>,
) -> Vec<Entry> {
    let entries = entries.into_iter();
    entries
        .map(|(key, value)| (Bytes::copy_from_slice(key.as_ref()), value.into()))
        .collect()
}
