//! Streams the keys of a keyspace.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use rkv_messages::batch::{MAX_BATCH_KEYS, SCAN_SERVICE, ScanRequest};
use rkv_resp::Reply;
use tokio::time::{Instant, sleep};

use crate::client::{Client, unexpected_reply};
use crate::dispatch::operation::Operation;
use crate::dispatch::target::Target;
use crate::error::{Error, Result};
use crate::strong::parse_reply;

/// The number of keys that a node examines for one page.
const PAGE_KEYS: u32 = 1_000;
/// Maximum size of a pattern.
const MAX_PATTERN_BYTES: usize = 64 << 10;
/// The delay between attempts to read a page, in which the cluster can detect a failed node.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// A [`Stream`] of the keys or entries of a keyspace. Created by [`Client::scan`] and
/// [`Client::scan_entries`]. It ends after the first error.
#[must_use = "a scan does nothing unless it is polled"]
pub struct Scan<T = Bytes>(BoxStream<'static, Result<T>>);

impl<T: Send + 'static> Scan<T> {
    fn of_pages(pages: impl Stream<Item = Result<Vec<T>>> + Send + 'static) -> Scan<T> {
        let pages = pages.map_ok(|page| stream::iter(page).map(Ok));
        Scan(pages.try_flatten().fuse().boxed())
    }

    /// Returns the next item, or `None` at the end. Cancelling the call loses no item.
    pub async fn next(&mut self) -> Option<Result<T>> {
        self.0.next().await
    }
}

impl<T> Stream for Scan<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<T>>> {
        self.0.poll_next_unpin(cx)
    }
}

impl<T> fmt::Debug for Scan<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scan").finish_non_exhaustive()
    }
}

/// The position of a scan.
struct Pages {
    client: Client,
    pattern: Bytes,
    page_keys: u32,
    /// `None` after the last page.
    cursor: Option<u64>,
}

/// # Scans
impl Client {
    /// Returns a stream of the keys that match a Redis glob pattern, such as `*` or `user:*`.
    ///
    /// A key that exists during the whole scan is returned exactly once, in no particular order. A
    /// key that is written or deleted meanwhile may or may not be returned. The scan holds one page
    /// of about 1,000 keys in memory, and continues on another node if one fails. It examines every
    /// key of the keyspace, whatever the pattern. The timeout applies to each page.
    ///
    /// ```no_run
    /// # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
    /// let mut keys = client.keyspace("orders").scan("2026:*");
    /// while let Some(key) = keys.next().await {
    ///     println!("{:?}", key?);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn scan(&self, pattern: impl AsRef<[u8]>) -> Scan {
        let pages = Pages::new(self, pattern.as_ref(), PAGE_KEYS);
        Scan::of_pages(stream::try_unfold(pages, |mut pages| async move {
            Ok(pages.next_keys().await?.map(|keys| (keys, pages)))
        }))
    }

    /// Like [`scan`](Client::scan), but returns each key with its value, and holds about 256 of
    /// them in memory. Omits keys of other Redis types than strings.
    pub fn scan_entries(&self, pattern: impl AsRef<[u8]>) -> Scan<(Bytes, Bytes)> {
        let pages = Pages::new(self, pattern.as_ref(), MAX_BATCH_KEYS as u32);
        Scan::of_pages(stream::try_unfold(pages, |mut pages| async move {
            Ok(pages.next_entries().await?.map(|entries| (entries, pages)))
        }))
    }
}

impl Pages {
    fn new(client: &Client, pattern: &[u8], page_keys: u32) -> Pages {
        Pages {
            client: client.clone(),
            pattern: Bytes::copy_from_slice(pattern),
            page_keys,
            cursor: Some(0),
        }
    }

    async fn next_keys(&mut self) -> Result<Option<Vec<Bytes>>> {
        let Some(cursor) = self.cursor else {
            return Ok(None);
        };
        let (next, keys) = self
            .with_retries(|left| self.read_page(cursor, left))
            .await?;
        self.cursor = Some(next).filter(|next| *next != 0);
        Ok(Some(keys))
    }

    async fn next_entries(&mut self) -> Result<Option<Vec<(Bytes, Bytes)>>> {
        let Some(keys) = self.next_keys().await? else {
            return Ok(None);
        };
        self.with_retries(|left| self.read_values(&keys, left))
            .await
            .map(Some)
    }

    /// Returns the next cursor and the keys of the page at `cursor`.
    async fn read_page(&self, cursor: u64, timeout: Duration) -> Result<(u64, Vec<Bytes>)> {
        if self.pattern.len() > MAX_PATTERN_BYTES {
            let message = format!("a pattern must have at most {MAX_PATTERN_BYTES} bytes");
            return Err(Error::invalid("bad_pattern", message));
        }
        let request = ScanRequest {
            keyspace: self.client.space(),
            cursor,
            pattern: self.pattern.clone(),
            count: self.page_keys,
        };
        let operation = Operation {
            // Any node can serve any page.
            key: cursor.to_string().into(),
            target: Some(Target {
                keyspace: self.client.space(),
                slot: request.slot(),
            }),
            ..Operation::of_service("scan", SCAN_SERVICE, &request, timeout)?
        };
        let reply = self.client.run(&operation).await;
        let (_, body) = reply.map_err(|error| error.if_unsupported("scans"))?;
        parse_page(parse_reply(body)?).ok_or_else(unexpected_reply)
    }

    async fn read_values(&self, keys: &[Bytes], timeout: Duration) -> Result<Vec<(Bytes, Bytes)>> {
        let values = self.client.within(timeout).get_many(keys.to_vec()).await;
        let mut entries = Vec::with_capacity(keys.len());
        for (key, value) in keys.iter().zip(values) {
            match value {
                Ok(value) => entries.extend(value.map(|value| (key.clone(), value))),
                Err(error) if error.to_string().starts_with("WRONGTYPE") => {}
                Err(error) => return Err(error),
            }
        }
        Ok(entries)
    }

    /// Repeats a read that fails temporarily until the timeout expires, so that a failover does not
    /// end a long scan. `read` receives the remaining time.
    async fn with_retries<T, F>(&self, read: impl Fn(Duration) -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut left = self.client.timeout_for(None)?;
        let deadline = Instant::now() + left;
        loop {
            let error = match read(left).await {
                Err(error) if error.is_retryable() || error.was_maybe_applied() => error,
                result => return result,
            };
            left = deadline.saturating_duration_since(Instant::now() + RETRY_DELAY);
            if left.as_millis() == 0 {
                return Err(error);
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

fn parse_page(reply: Reply) -> Option<(u64, Vec<Bytes>)> {
    let Reply::Array(parts) = reply else {
        return None;
    };
    let Ok([Reply::Bulk(cursor), Reply::Array(keys)]) = <[Reply; 2]>::try_from(parts) else {
        return None;
    };
    let keys = keys.into_iter().map(|key| match key {
        Reply::Bulk(key) => Some(key),
        _ => None,
    });
    let cursor = str::from_utf8(&cursor).ok()?.parse().ok()?;
    Some((cursor, keys.collect::<Option<_>>()?))
}
