//! The simulated time and object store.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::task::Poll;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::{BoxFuture, poll_fn};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::{Mutex, MutexGuard};
use rkv_config::backup::Location;
use rkv_testkit::Rng;

use crate::Store;

/// The contents and the modification time of each object.
pub(super) type Objects = BTreeMap<String, (Bytes, u64)>;

#[derive(Debug)]
pub(super) struct State {
    pub(super) now_ms: u64,
    pub(super) rng: Rng,
    pub(super) objects: Objects,
    pub(super) requests: u64,
    /// The share of requests that fail before, and of those that fail after, their effect.
    pub(super) errors_per_mille: u64,
    pub(super) delays_per_mille: u64,
    /// The objects before a base was deleted.
    pub(super) before_deletion: Option<Objects>,
}

#[derive(Debug, Clone)]
pub(super) struct Bucket(Arc<Mutex<State>>);

fn meta(name: &str, (bytes, modified_ms): &(Bytes, u64)) -> ObjectMeta {
    ObjectMeta {
        location: Path::parse(name).unwrap(),
        last_modified: chrono::DateTime::from_timestamp_millis(*modified_ms as i64).unwrap(),
        size: bytes.len() as u64,
        e_tag: None,
        version: None,
    }
}

impl Bucket {
    pub(super) fn new(seed: u64, now_ms: u64, objects: Objects) -> Bucket {
        let state = State {
            now_ms,
            rng: Rng(seed),
            objects,
            requests: 0,
            errors_per_mille: 0,
            delays_per_mille: 0,
            before_deletion: None,
        };
        Bucket(Arc::new(Mutex::new(state)))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.state().now_ms
    }

    pub(super) fn below(&self, limit: u64) -> u64 {
        self.state().rng.below(limit)
    }

    /// It needs no waker, because every step polls all tasks.
    pub(super) fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        let due_ms = self.now_ms() + ms;
        Box::pin(poll_fn(move |_| {
            if self.now_ms() < due_ms {
                Poll::Pending
            } else {
                Poll::Ready(())
            }
        }))
    }

    /// The location only selects the pace of S3. No client is created.
    pub(super) fn store(&self) -> Store {
        Store::new(
            Arc::new(self.clone()),
            Location::parse("s3://simulated").unwrap(),
        )
    }

    async fn request<T>(&self, effect: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        while self.below(1_000) < self.state().delays_per_mille {
            self.sleep(1).await;
        }
        let fail = |state: &mut State| match state.rng.chance(state.errors_per_mille) {
            true => Err(Error::Generic {
                store: "simulated",
                source: "status 500".into(),
            }),
            false => Ok(()),
        };
        let state = &mut *self.state();
        state.requests += 1;
        fail(state)?;
        let result = effect(state);
        fail(state).and(result)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated")
    }
}

#[async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, path: &Path, payload: PutPayload, _: PutOptions) -> Result<PutResult> {
        self.request(|state| {
            state
                .objects
                .insert(path.to_string(), (payload.into(), state.now_ms));
            Ok(PutResult {
                e_tag: None,
                version: None,
                extensions: Default::default(),
            })
        })
        .await
    }

    async fn get_opts(&self, path: &Path, _: GetOptions) -> Result<GetResult> {
        self.request(|state| {
            let missing = || Error::NotFound {
                path: path.to_string(),
                source: "status 404".into(),
            };
            let object = state.objects.get(path.as_ref()).ok_or_else(missing)?;
            let (first, second) = (
                object.0.slice(..object.0.len() / 2),
                object.0.slice(object.0.len() / 2..),
            );
            Ok(GetResult {
                payload: GetResultPayload::Stream(stream::iter([Ok(first), Ok(second)]).boxed()),
                meta: meta(path.as_ref(), object),
                range: 0..object.0.len() as u64,
                attributes: Default::default(),
                extensions: Default::default(),
            })
        })
        .await
    }

    fn delete_stream(
        &self,
        paths: BoxStream<'static, Result<Path>>,
    ) -> BoxStream<'static, Result<Path>> {
        let bucket = self.clone();
        let delete = move |path: Path| {
            let bucket = bucket.clone();
            let effect = |state: &mut State| {
                if path.extension() == Some("base") && state.before_deletion.is_none() {
                    state.before_deletion = Some(state.objects.clone());
                }
                state.objects.remove(path.as_ref());
                Ok(path)
            };
            async move { bucket.request(effect).await }
        };
        paths.and_then(delete).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let prefix = format!("{}/", prefix.unwrap());
        self.request(|state| {
            let (mut objects, mut prefixes) = (Vec::new(), BTreeSet::new());
            let all = state.objects.range(prefix.clone()..);
            for (name, object) in all.take_while(|it| it.0.starts_with(&prefix)) {
                match name[prefix.len()..].split_once('/') {
                    Some((child, _)) => prefixes.extend([child]),
                    None => objects.push(meta(&name[prefix.len()..], object)),
                }
            }
            let common_prefixes = prefixes.into_iter().map(Path::from).collect();
            Ok(ListResult {
                objects,
                common_prefixes,
                extensions: Default::default(),
            })
        })
        .await
    }

    async fn put_multipart_opts(
        &self,
        _: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        unreachable!("continuous backup makes no multipart uploads")
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        unreachable!("continuous backup lists one level at a time")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("continuous backup copies no objects")
    }
}
