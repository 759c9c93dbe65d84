//! Lists the keys of a per-key state machine, and applies a command to all of them.
//!
//! Both work in pages. Each reply names the position at which the next page starts, and that
//! position does not depend on shards or leaders.

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use rkv_messages::machine_keys::{KeyPage, KeyRange, KeysRequest, Position, WrittenPage};
use rkv_ring::SLOTS;

use crate::error::{Error, Result};
use crate::keyspaces::Shard;
use crate::machine::{Machine, Machines};
use crate::typed::{decode, encode};

/// The result of [`Machines::write_all`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct WriteAllOutcome {
    /// The number of keys to which the command was applied.
    pub applied: u64,
    /// The number of keys that are unchanged because the machine's code panicked, or because its
    /// state or reply could not be encoded.
    pub failed: u64,
}

fn range_of(shard: Option<&Shard>) -> KeyRange {
    let slots = shard.map_or(0..=SLOTS - 1, |shard| shard.slots.clone());
    KeyRange {
        from: Position::Slot(*slots.start()),
        to: Position::Slot(slots.end().saturating_add(1)),
    }
}

/// Returns the part of `range` from `next` onwards, or `None` if that is empty.
fn rest(range: KeyRange, next: Position) -> Option<KeyRange> {
    (next != range.to).then_some(KeyRange {
        from: next,
        ..range
    })
}

impl<M: Machine> Machines<M> {
    /// Returns the keys that have a state, in no useful order. Needs a Raft-backed state machine.
    ///
    /// Keys are fetched in pages of up to 1,000, each with the handle's timeout. A key that exists
    /// throughout is returned exactly once, even across splits, merges and elections. A key that is
    /// created or deleted meanwhile is returned at most once. The stream ends after an error.
    ///
    /// ```no_run
    /// # use rkv_client::{Machine, Machines, Result};
    /// # async fn run<Stock: Machine>(stock: Machines<Stock>) -> Result<()> {
    /// use rkv_client::TryStreamExt;
    ///
    /// let mut keys = stock.keys();
    /// while let Some(key) = keys.try_next().await? {
    ///     println!("{}", key.escape_ascii());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn keys(&self) -> BoxStream<'static, Result<Bytes>> {
        self.list(range_of(None))
    }

    /// Like [`keys`](Machines::keys), for the slots of one of the [`shards`](Machines::shards).
    pub fn keys_in(&self, shard: &Shard) -> BoxStream<'static, Result<Bytes>> {
        self.list(range_of(Some(shard)))
    }

    /// Applies a command to every key that has a state, and discards the replies. Needs a
    /// Raft-backed state machine.
    ///
    /// The command is applied to a page of keys at a time, so that other calls proceed in between.
    /// A page is atomic, and has up to 1,000 keys or 4 MiB of one shard. A key that exists
    /// throughout gets the command exactly once, even across splits, merges and elections.
    ///
    /// # Errors
    ///
    /// Stops at the first page that fails, for example because [`Machine::check`] rejects the
    /// command for one of its keys. If earlier pages have changed keys, the error is
    /// [`Error::Unknown`] and gives their number. Use a command that is safe to repeat if you need
    /// to retry then.
    pub async fn write_all(&self, command: M::Command) -> Result<WriteAllOutcome> {
        self.write_range(range_of(None), encode(&command)?).await
    }

    /// Like [`write_all`](Machines::write_all), for the slots of one of the
    /// [`shards`](Machines::shards).
    pub async fn write_all_in(
        &self,
        shard: &Shard,
        command: M::Command,
    ) -> Result<WriteAllOutcome> {
        let range = range_of(Some(shard));
        self.write_range(range, encode(&command)?).await
    }

    fn list(&self, range: KeyRange) -> BoxStream<'static, Result<Bytes>> {
        let pages = stream::try_unfold((self.clone(), Some(range)), |(all, range)| async {
            let Some(range) = range else {
                return Ok::<_, Error>(None);
            };
            let request = KeysRequest::List(range.clone());
            let page: KeyPage = decode(&all.call_about_keys(Bytes::new(), &request).await?)?;
            let keys = stream::iter(page.keys.into_iter().map(Ok::<Bytes, Error>));
            Ok(Some((keys, (all, rest(range, page.next)))))
        });
        pages.try_flatten().boxed()
    }

    async fn write_range(&self, range: KeyRange, command: Bytes) -> Result<WriteAllOutcome> {
        let (mut outcome, mut next) = (WriteAllOutcome::default(), Some(range));
        while let Some(range) = next {
            let request = KeysRequest::WriteAll {
                range: range.clone(),
                command: command.clone(),
            };
            let reply = self.call_about_keys(Bytes::new(), &request).await;
            let page = reply.and_then(|it| decode::<WrittenPage>(&it).map_err(Error::after_write));
            let page = page.map_err(|error| match outcome.applied {
                0 => error,
                keys => Error::Unknown(format!("the command failed after {keys} keys ({error})")),
            })?;
            outcome.applied += page.applied;
            outcome.failed += page.failed;
            next = rest(range, page.next);
        }
        Ok(outcome)
    }
}
