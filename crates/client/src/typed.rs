//! Stores values of Rust types.
//!
//! Values are encoded as MessagePack with named fields, so a type that gains a field with
//! `#[serde(default)]` can still read older values.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::Error;

/// The MessagePack marker of an unsigned integer in the following byte.
const UINT8_MARKER: u8 = 0xcc;

/// A [`Client`] whose values are of type `V`. Created by [`Client::typed`].
///
/// Values are MessagePack. [`Strong`](crate::Strong) and Redis clients store numbers and strings as
/// text, so use one kind of handle for a key. Reading text here fails with [`Error::Value`], except
/// that a single ASCII character is also a valid MessagePack integer: `"7"` reads as 55.
#[derive(Debug)]
pub struct Typed<V> {
    client: Client,
    values: PhantomData<fn() -> V>,
}

/// # Typed values
impl Client {
    /// Returns a handle to the same keyspace that stores values of type `V` as MessagePack.
    pub fn typed<V>(&self) -> Typed<V> {
        Typed::new(self.clone())
    }
}

impl<V> Typed<V> {
    pub(crate) fn new(client: Client) -> Typed<V> {
        Typed {
            client,
            values: PhantomData,
        }
    }
}

impl<V> Clone for Typed<V> {
    fn clone(&self) -> Typed<V> {
        Typed::new(self.client.clone())
    }
}

impl<V: Serialize + DeserializeOwned> Typed<V> {
    /// Like [`Client::put`].
    pub async fn put(&self, key: impl AsRef<[u8]>, value: &V) -> Result<(), Error> {
        let mut bytes = encode(value)?;
        // The numbers 48 to 57 encode as one ASCII digit, which text readers would take for 0 to 9.
        if let [digit @ b'0'..=b'9'] = bytes[..] {
            bytes = Bytes::copy_from_slice(&[UINT8_MARKER, digit]);
        }
        self.client.put(key, bytes).await
    }

    /// Like [`Client::get`]. Fails with [`Error::Value`] if the stored bytes are not a `V`.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, Error> {
        let got = self.client.get(key).await?;
        got.map(|bytes| decode(&bytes)).transpose()
    }

    /// Like [`Client::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<(), Error> {
        self.client.delete(key).await
    }
}

/// Encodes a value, for use with calls that take options, such as [`Client::put_with`].
pub fn encode<V: Serialize>(value: &V) -> Result<Bytes, Error> {
    let bytes = rmp_serde::to_vec_named(value).map_err(|error| Error::Value(error.to_string()))?;
    Ok(bytes.into())
}

/// Decodes bytes that [`encode`] made. Fails with [`Error::Value`] unless they are exactly one `V`.
pub fn decode<V: DeserializeOwned>(bytes: &[u8]) -> Result<V, Error> {
    let mut rest = bytes;
    let value = rmp_serde::from_read(&mut rest).map_err(|error| Error::Value(error.to_string()))?;
    match rest.len() {
        0 => Ok(value),
        extra => Err(Error::Value(format!(
            "{extra} bytes follow the MessagePack value; it was written in another format"
        ))),
    }
}
