//! Typed calls of a service that implements [`Handler`].

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use rkv_messages::handler::Handler;

use crate::client::Client;
use crate::coverage::{Coverage, CoverageOptions};
use crate::error::{Error, Result};
use crate::service::{CallOptions, Located};
use crate::typed::{decode, encode};

/// A handle to the vnodes of a [`Handler`]. Created by [`Client::vnodes`]; cheap to clone.
///
/// ```no_run
/// # use rkv_client::{Client, Handler};
/// # async fn run<Visits>(client: Client) -> rkv_client::Result<()>
/// # where Visits: Handler<Command = u64, Reply = u64, Query = (), Item = u64> {
/// let visits = client.vnodes::<Visits>("visits");
/// visits.call("/docs/intro", 1).await?;
///
/// let (mut sums, mut total) = (visits.coverage("/docs/", ()), 0);
/// while let Some(sum) = sums.next().await {
///     total += sum?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// An error of the handler arrives as [`Error::Refused`], or as [`Error::Again`] if it is busy. A
/// command is never repeated if it may have been applied; see [`Error::was_maybe_applied`]. To
/// repeat it yourself, give it a [request ID](CallOptions::request_id()).
pub struct Vnodes<H> {
    client: Client,
    name: Arc<str>,
    handler: PhantomData<fn() -> H>,
}

/// # Typed services
impl Client {
    /// Returns a handle to the service `name`, which the nodes' program must register with
    /// `rkv_node::Node::vnodes`.
    pub fn vnodes<H: Handler>(&self, name: &str) -> Vnodes<H> {
        Vnodes {
            client: self.clone(),
            name: name.into(),
            handler: PhantomData,
        }
    }
}

impl<H: Handler> Vnodes<H> {
    /// Executes `command` on one owner of `key`. Returns its reply once every reachable owner, and
    /// at least a majority, has stored its writes.
    pub async fn call(&self, key: impl AsRef<[u8]>, command: H::Command) -> Result<H::Reply> {
        let options = CallOptions::default();
        Ok(self.call_with(key, command, &options).await?.0)
    }

    /// Like [`call`](Vnodes::call), with a quorum and a timeout. Also returns the node and the
    /// partition that executed the command.
    pub async fn call_with(
        &self,
        key: impl AsRef<[u8]>,
        command: H::Command,
        options: &CallOptions,
    ) -> Result<Located<H::Reply>> {
        let (service, command) = (self.client.service(), encode(&command)?);
        Self::decoded(service.call_with(&self.name, key, command, options).await?)
    }

    /// Executes `command` on each of the first `n` owners of `key`, and returns the first `w`
    /// replies. See [`ServiceClient::call_each`](crate::ServiceClient::call_each).
    pub async fn call_each(
        &self,
        key: impl AsRef<[u8]>,
        command: H::Command,
        options: &CallOptions,
    ) -> Result<Vec<Located<H::Reply>>> {
        let (service, command) = (self.client.service(), encode(&command)?);
        let replies = service.call_each(&self.name, key, command, options).await?;
        replies.into_iter().map(Self::decoded).collect()
    }

    /// Runs `query` on all entries whose keys start with `prefix`, in all partitions, and streams
    /// the items that [`Handler::handle_coverage`] returns.
    pub fn coverage(&self, prefix: impl AsRef<[u8]>, query: H::Query) -> Coverage<H::Item> {
        self.coverage_with(prefix, query, &CoverageOptions::default())
    }

    /// Like [`coverage`](Vnodes::coverage), with a read quorum, a page size and a timeout.
    pub fn coverage_with(
        &self,
        prefix: impl AsRef<[u8]>,
        query: H::Query,
        options: &CoverageOptions,
    ) -> Coverage<H::Item> {
        let call = (&*self.name, prefix.as_ref(), encode(&query));
        self.client.cover(call, options, |item| decode(&item))
    }

    fn decoded((reply, node, partition): Located<bytes::Bytes>) -> Result<Located<H::Reply>> {
        Ok((decode(&reply).map_err(Error::after_write)?, node, partition))
    }
}

impl<H> Clone for Vnodes<H> {
    fn clone(&self) -> Vnodes<H> {
        Vnodes {
            client: self.client.clone(),
            name: self.name.clone(),
            handler: PhantomData,
        }
    }
}

impl<H> fmt::Debug for Vnodes<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Vnodes")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}
