//! Stores the libraries in the hash `libraries` of their keyspace.
//!
//! A field named after each library holds its source and describes its functions, so that a node
//! can resolve calls without running Lua. The field `:version` holds a random token.

use bytes::Bytes;
use rkv_messages::redis::{join, split};
use rkv_resp::Reply;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_scripts::{Flags, Function, Library};

use super::catalog::{Catalog, Change, Version};
use crate::cluster::ClusterAccess;
use crate::cluster::internal_store::{InternalStore, random_version};

const KEY: Bytes = rkv_server::LIBRARIES_KEY;
/// No library can have this name.
const VERSION: Bytes = Bytes::from_static(b":version");

/// The keyspace of the libraries. All methods fail with the text of the error reply.
pub(super) struct Store<'a>(InternalStore<'a>);

impl<'a> Store<'a> {
    /// Creates the keyspace unless it exists. A read needs it too, because this node's ring may be
    /// outdated.
    pub(super) async fn open(cluster: &'a ClusterAccess) -> Result<Store<'a>, String> {
        let store = InternalStore::new(cluster, FUNCTIONS_KEYSPACE)?;
        store.create().await?;
        Ok(Store(store))
    }

    /// Returns the current version.
    pub(super) async fn version(&self) -> Result<Version, String> {
        let replies = self.0.run(read_version().into()).await?;
        parse_version(&replies).ok_or_else(|| self.0.corrupt())
    }

    /// Returns a token for [`Store::commit`], and the current version.
    pub(super) async fn watch(&self) -> Result<(Bytes, Version), String> {
        let [token, length] = read_version();
        match &self
            .0
            .run(vec![vec!["watch".into(), KEY], token, length])
            .await?[..]
        {
            [Reply::Bulk(watch), rest @ ..] => {
                let version = parse_version(rest).ok_or_else(|| self.0.corrupt())?;
                Ok((watch.clone(), version))
            }
            _ => Err(self.0.corrupt()),
        }
    }

    /// Reads all libraries.
    pub(super) async fn fetch(&self) -> Result<Catalog, String> {
        let replies = self.0.run(vec![vec!["hgetall".into(), KEY]]).await?;
        let [Reply::Array(items)] = &replies[..] else {
            return Err(self.0.corrupt());
        };
        let (mut token, mut libraries) = (None, Vec::new());
        for pair in items.chunks(2) {
            match pair {
                [Reply::Bulk(name), Reply::Bulk(value)] if *name == VERSION => {
                    token = Some(Bytes::copy_from_slice(value));
                }
                [Reply::Bulk(name), Reply::Bulk(value)] => {
                    libraries.push(decode(name, value).ok_or_else(|| self.0.corrupt())?);
                }
                _ => return Err(self.0.corrupt()),
            }
        }
        Ok(Catalog::new(token, libraries))
    }

    /// Stores a change and returns the new version token. `None` if nothing was stored, because the
    /// hash may have changed since [`Store::watch`].
    pub(super) async fn commit(
        &self,
        watch: Bytes,
        change: &Change<'_>,
    ) -> Result<Option<Bytes>, String> {
        let token = Bytes::from(format!("{:016x}", random_version()?));
        let mut commands = Vec::new();
        if change.removes_all {
            commands.push(vec!["del".into(), KEY]);
        }
        if let Some(name) = &change.removed {
            commands.push(vec!["hdel".into(), KEY, name.clone().into()]);
        }
        let mut write = vec!["hset".into(), KEY, VERSION, token.clone()];
        for library in change.added {
            write.extend([library.name.clone().into(), encode(library)]);
        }
        commands.push(write);
        let is_stored = self.0.run_unless_changed((KEY, watch), commands).await?;
        Ok(is_stored.then_some(token))
    }
}

fn read_version() -> [Vec<Bytes>; 2] {
    [vec!["hget".into(), KEY, VERSION], vec!["hlen".into(), KEY]]
}

fn parse_version(replies: &[Reply]) -> Option<Version> {
    let (token, fields) = match replies {
        [Reply::Bulk(token), Reply::Integer(fields)] => (Some(token.clone()), fields - 1),
        [Reply::Null, Reply::Integer(fields)] => (None, *fields),
        _ => return None,
    };
    let libraries = usize::try_from(fields).ok()?;
    Some(Version { token, libraries })
}

/// Encodes the source, and for each function its name, two bytes for its flags and whether it has a
/// description, and the description.
fn encode(library: &Library) -> Bytes {
    let mut parts = vec![library.source.clone()];
    for function in &library.functions {
        let has_description = u8::from(function.description.is_some());
        parts.extend([
            function.name.clone().into(),
            vec![function.flags.to_byte(), has_description].into(),
            function.description.clone().unwrap_or_default(),
        ]);
    }
    join(&parts)
}

fn decode(name: &[u8], value: &Bytes) -> Option<Library> {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
    let parts = split(value.clone())?;
    let (source, functions) = parts.split_first()?;
    let function = |parts: &[Bytes]| {
        let [name, marks, description] = parts else {
            return None;
        };
        Some(Function {
            name: text(name)?,
            flags: Flags::from_byte(*marks.first()?),
            description: (*marks.get(1)? != 0).then(|| description.clone()),
        })
    };
    Some(Library {
        name: text(name)?,
        source: source.clone(),
        functions: functions.chunks(3).map(function).collect::<Option<_>>()?,
    })
}
