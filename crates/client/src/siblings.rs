//! Values that were written side by side, in keyspaces of rule `siblings`.

use std::time::Duration;

use bytes::Bytes;
use rkv_messages::request::{Reply, Request};
use rkv_messages::siblings::{Asked, Deed, SIBLINGS_SERVICE, Told};

use crate::client::{Client, another_answer};
use crate::error::{Error, Result};
use crate::operation::Operation;
use crate::outcome::{Outcome, ReadOptions, WriteOptions};

/// Which values somebody has seen. Handed back with a write it says what that takes the place of; the default is none.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Context(String);

/// All values of a key, and their context.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Siblings {
    /// The latest first. None: the key is not there.
    pub values: Vec<Bytes>,
    /// For the write that is to take their place.
    pub context: Context,
}

impl Client {
    /// Reads all values that were written side by side, in a keyspace of rule `siblings`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = rkv_client::TestCluster::start(1).await?;
    /// // As `rkv keyspace create carts rule=siblings` does.
    /// cluster.create_keyspace("carts", &[("rule", "siblings")]).await?;
    /// let carts = cluster.client().await?.keyspace("carts");
    /// let none = Default::default();
    /// carts.put_sibling("ann", "figs", &none).await?;
    /// carts.put_sibling("ann", "nuts", &none).await?;
    ///
    /// let seen = carts.get_siblings("ann").await?;
    /// assert_eq!(seen.values, ["nuts", "figs"]);
    /// carts.put_sibling("ann", "figs, nuts", &seen.context).await?;
    /// assert_eq!(carts.get_siblings("ann").await?.values, ["figs, nuts"]);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get_siblings(&self, key: impl AsRef<[u8]>) -> Result<Siblings> {
        let got = self.get_siblings_with(key, &ReadOptions::default()).await;
        got.map(|got| got.value)
    }

    /// The same, with all that can be asked for.
    pub async fn get_siblings_with(
        &self,
        key: impl AsRef<[u8]>,
        options: &ReadOptions,
    ) -> Result<Outcome<Siblings>> {
        let asked = Asked {
            n: options.n,
            answers: options.r,
            owners: options.pr,
            ..self.asked(Deed::Get, &Context::default())
        };
        let told = self.ask_siblings(key.as_ref(), asked, Bytes::new(), options.timeout);
        let told = told.await?;
        let siblings = Siblings {
            values: told.values,
            context: Context(told.context),
        };
        Ok(Outcome::finished(siblings, told.replicas))
    }

    /// Writes `value` over the values that `context` names, and beside all others. Returns the context of the new value.
    pub async fn put_sibling(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        context: &Context,
    ) -> Result<Context> {
        let options = WriteOptions::default();
        let put = self.put_sibling_with(key, value, context, &options).await;
        put.map(|put| put.value)
    }

    /// The same, with all that can be asked for. A time to live is that of the key, whatever values it has.
    pub async fn put_sibling_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Bytes>,
        context: &Context,
        options: &WriteOptions,
    ) -> Result<Outcome<Context>> {
        let asked = self.write_of(Deed::Put, context, options);
        let told = self.ask_siblings(key.as_ref(), asked, value.into(), options.timeout);
        let told = told.await?;
        Ok(Outcome::finished(Context(told.context), told.replicas))
    }

    /// Deletes the values that `context` names, and no others.
    pub async fn delete_siblings(&self, key: impl AsRef<[u8]>, context: &Context) -> Result<()> {
        let options = WriteOptions::default();
        let asked = self.write_of(Deed::Delete, context, &options);
        let told = self.ask_siblings(key.as_ref(), asked, Bytes::new(), None);
        told.await.map(drop)
    }

    fn asked(&self, deed: Deed, context: &Context) -> Asked {
        Asked {
            deed,
            keyspace: self.space(),
            context: context.0.clone(),
            ttl_ms: None,
            n: None,
            answers: None,
            owners: None,
        }
    }

    fn write_of(&self, deed: Deed, context: &Context, options: &WriteOptions) -> Asked {
        Asked {
            ttl_ms: options.ttl.map(|ttl| ttl.as_millis() as u64),
            n: options.n,
            answers: options.w,
            owners: options.pw,
            ..self.asked(deed, context)
        }
    }

    async fn ask_siblings(
        &self,
        key: &[u8],
        asked: Asked,
        value: Bytes,
        timeout: Option<Duration>,
    ) -> Result<Told> {
        let key = Bytes::copy_from_slice(key);
        let command = rmp_serde::to_vec_named(&asked);
        let command = command.map_err(|error| Error::Value(error.to_string()))?;
        let operation = Operation {
            name: match asked.deed {
                Deed::Get => "get_siblings",
                Deed::Put => "put_sibling",
                Deed::Delete => "delete_siblings",
            },
            key: key.clone(),
            request: Request::Custom {
                service: SIBLINGS_SERVICE.to_owned(),
                key,
                command: command.into(),
            },
            value,
            led: None,
            is_repeatable: asked.deed == Deed::Get,
            timeout: self.within(timeout)?,
        };
        match self.run(&operation).await? {
            (Reply::Custom { .. }, told) => {
                rmp_serde::from_slice(&told).map_err(|_| operation.bad_reply(another_answer()))
            }
            _ => Err(operation.bad_reply(another_answer())),
        }
    }
}
