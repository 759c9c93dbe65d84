//! The objects at a [`Location`]. Writes are atomic and durable, and no request waits forever.

mod directory;
mod download;
#[cfg(feature = "s3")]
mod s3;

use std::collections::BTreeMap;
use std::error::Error;
use std::io::Read;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::memory::InMemory;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, PutMode, PutPayload, UpdateVersion};
use rkv_config::backup::Location;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::error::{BackupError, Result};
pub(crate) use download::Download;
pub use download::max_buffer_bytes;

/// Timeout of an operation with its retries, unless it transfers an object to or from S3.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The time without progress after which a transfer fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of the parts of a multipart upload.
const UPLOAD_PART_BYTES: u64 = 8 << 20;
/// The number of objects that one request deletes.
const DELETE_BATCH: usize = 1_000;

/// A directory or a prefix in a bucket. Object names are relative to it, and separated by `/`.
#[derive(Debug, Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    location: Location,
    replies: Arc<AtomicU64>,
}

/// The version of an object, for conditional writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version(Option<String>);

/// The direct children of a prefix, by their last name component, in ascending order.
#[derive(Debug, Default)]
pub struct Listing {
    /// The objects.
    pub objects: Vec<String>,
    /// The prefixes of deeper objects.
    pub prefixes: Vec<String>,
    /// In the order of `objects`.
    stamps: Vec<Stamp>,
}

/// The attributes of an object that a listing shows.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Stamp {
    pub(crate) bytes: u64,
    pub(crate) modified_us: i64,
    /// The hash of its ETag, or 0.
    tag: u64,
}

impl Stamp {
    pub(crate) fn hash(&self) -> u64 {
        xxh3_64_with_seed(
            [self.bytes.to_be_bytes(), self.modified_us.to_be_bytes()].as_flattened(),
            self.tag,
        )
    }
}

impl Listing {
    fn new(objects: BTreeMap<String, Stamp>, mut prefixes: Vec<String>) -> Listing {
        let (objects, stamps) = objects.into_iter().unzip();
        prefixes.sort_unstable();
        Listing {
            objects,
            prefixes,
            stamps,
        }
    }

    /// Returns the objects whose names `parse` accepts.
    pub(crate) fn parse<T: Ord>(&self, parse: fn(&str) -> Option<T>) -> BTreeMap<T, Stamp> {
        let objects = self.objects.iter().zip(&self.stamps);
        objects
            .filter_map(|(name, stamp)| Some((parse(name)?, *stamp)))
            .collect()
    }
}

impl Store {
    /// Opens a location without sending a request. A directory must exist. S3 is configured by the
    /// `AWS_*` environment variables.
    pub fn open(location: &Location) -> Result<Store> {
        let failed = |cause: &dyn Error| BackupError::Store {
            operation: "open",
            object: location.to_string(),
            cause: describe(cause),
        };
        let objects: Arc<dyn ObjectStore> = match location {
            Location::Directory(path) => {
                let files = LocalFileSystem::new_with_prefix(path).map_err(|it| failed(&it))?;
                Arc::new(files.with_fsync(true).with_automatic_cleanup(true))
            }
            Location::S3 { bucket, prefix } => {
                let prefix = Path::parse(prefix).map_err(|it| failed(&it))?;
                let bucket = s3::open(bucket).map_err(|it| failed(&it))?;
                Arc::new(PrefixStore::new(bucket, prefix))
            }
        };
        Ok(Store::new(objects, location.clone()))
    }

    /// Returns an empty bucket in memory, for tests.
    #[doc(hidden)]
    pub fn in_memory() -> Store {
        let location = Location::S3 {
            bucket: "memory".to_owned(),
            prefix: String::new(),
        };
        Store::new(Arc::new(InMemory::new()), location)
    }

    pub(crate) fn new(objects: Arc<dyn ObjectStore>, location: Location) -> Store {
        Store {
            objects,
            location,
            replies: Arc::default(),
        }
    }

    pub(crate) fn is_directory(&self) -> bool {
        matches!(self.location, Location::Directory(_))
    }

    /// Returns a number that grows with each successful request.
    pub(crate) fn replies(&self) -> u64 {
        self.replies.load(Ordering::Relaxed)
    }

    /// Returns the location.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Returns the URL or path of an object.
    pub fn url(&self, name: &str) -> String {
        format!("{}/{name}", self.location.to_string().trim_end_matches('/'))
    }

    /// Creates or replaces an object with the concatenation of `chunks`.
    pub async fn put(&self, name: &str, chunks: &[Bytes]) -> Result<()> {
        let payload = PutPayload::from_iter(chunks.iter().cloned());
        let request = async { self.objects.put(&Path::parse(name)?, payload).await };
        self.transfer("write", name, request).await.map(drop)
    }

    /// Replaces the `expected` version of an S3 object, or creates it if that is `None`. No other
    /// writer may use the same `bytes`.
    pub async fn put_if(
        &self,
        name: &str,
        bytes: Bytes,
        expected: Option<Version>,
    ) -> Result<Version> {
        let mode = expected.map_or(PutMode::Create, |Version(e_tag)| {
            PutMode::Update(UpdateVersion {
                e_tag,
                version: None,
            })
        });
        let request = async {
            let path = Path::parse(name)?;
            self.objects
                .put_opts(&path, bytes.clone().into(), mode.into())
                .await
        };
        match self.transfer("write", name, request).await {
            Ok(result) => Ok(Version(result.e_tag)),
            // If only the reply was lost, the retry conflicts with the first attempt.
            Err(error) => match self.get(name, bytes.len() as u64).await {
                Ok((stored, version)) if stored == bytes => Ok(version),
                _ => Err(error),
            },
        }
    }

    /// Creates an object of any size, under a new name. Blocks while it reads `source`.
    pub async fn upload(&self, name: &str, mut source: impl Read) -> Result<()> {
        let mut next_part = || {
            let mut part = Vec::new();
            match source
                .by_ref()
                .take(UPLOAD_PART_BYTES)
                .read_to_end(&mut part)
            {
                Ok(_) => Ok(Bytes::from(part)),
                Err(error) => Err(self.failure("write", name, &error)),
            }
        };
        let mut part = next_part()?;
        if (part.len() as u64) < UPLOAD_PART_BYTES {
            return self.put(name, &[part]).await;
        }
        let request = async { self.objects.put_multipart(&Path::parse(name)?).await };
        let mut upload = self.run("write", name, request).await?;
        let parts = async {
            let mut total_bytes = 0;
            while !part.is_empty() {
                total_bytes += part.len() as u64;
                self.transfer("write", name, upload.put_part(part.into()))
                    .await?;
                part = next_part()?;
            }
            match self.run("write", name, upload.complete()).await {
                // If only the reply was lost, the retry finds no such upload.
                Err(_) if self.head(name).await.is_ok_and(|it| it.0 == total_bytes) => Ok(()),
                result => result.map(drop),
            }
        };
        let result = parts.await;
        if result.is_err() {
            // The first error is the one to report.
            let _ = self.run("abort", name, upload.abort()).await;
        }
        result
    }

    /// Reads an object. One with more than `max_bytes` counts as corrupt.
    pub async fn get(&self, name: &str, max_bytes: u64) -> Result<(Bytes, Version)> {
        let download = self.download(name).await?;
        if download.bytes > max_bytes {
            let problem = format!("it is too large, with {} bytes", download.bytes);
            return Err(BackupError::Corrupt(self.url(name), problem));
        }
        let version = download.version.clone();
        Ok((download.collect().await?, version))
    }

    /// Starts to read an object.
    pub(crate) async fn download<'a>(&'a self, name: &'a str) -> Result<Download<'a>> {
        let request = async { self.objects.get(&Path::parse(name)?).await };
        Ok(Download::new(
            self,
            name,
            self.transfer(READ, name, request).await?,
        ))
    }

    /// Reads a part of an object.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes> {
        let request = async { self.objects.get_range(&Path::parse(name)?, range).await };
        self.transfer(READ, name, request).await
    }

    /// Returns the size of an object in bytes, and its version.
    pub async fn head(&self, name: &str) -> Result<(u64, Version)> {
        let request = async { self.objects.head(&Path::parse(name)?).await };
        let meta = self.run(READ, name, request).await?;
        Ok((meta.size, Version(meta.e_tag)))
    }

    /// Returns the Unix time on the store's clock, by writing the empty object `clock`.
    pub(crate) async fn now_ms(&self) -> Result<u64> {
        let name = "clock";
        self.put(name, &[]).await?;
        let meta = self
            .run(READ, name, self.objects.head(&name.into()))
            .await?;
        Ok(meta.last_modified.timestamp_millis().max(0).cast_unsigned())
    }

    /// Lists the direct children of `prefix`.
    pub async fn list(&self, prefix: &str) -> Result<Listing> {
        if let Location::Directory(root) = &self.location {
            return self
                .run("list", prefix, directory::list(root.join(prefix)))
                .await;
        }
        let request = async {
            let path = Path::parse(prefix)?;
            self.objects.list_with_delimiter(Some(&path)).await
        };
        let children = self.run("list", prefix, request).await?;
        let objects = children.objects.iter().filter_map(|it| {
            let stamp = Stamp {
                bytes: it.size,
                modified_us: it.last_modified.timestamp_micros(),
                tag: it.e_tag.as_ref().map_or(0, |it| xxh3_64(it.as_bytes())),
            };
            Some((it.location.filename()?.to_owned(), stamp))
        });
        let prefixes = children.common_prefixes.iter().filter_map(Path::filename);
        Ok(Listing::new(
            objects.collect(),
            prefixes.map(str::to_owned).collect(),
        ))
    }

    /// Deletes objects. Those that do not exist are ignored.
    pub async fn delete(&self, names: &[String]) -> Result<()> {
        for batch in names.chunks(DELETE_BATCH) {
            let paths = Vec::from_iter(batch.iter().map(|name| Ok(Path::parse(name)?)));
            let results = self.objects.delete_stream(stream::iter(paths).boxed());
            let results = results.map(|result| match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(()),
                Err(error) => Err(error),
            });
            self.run("delete", &batch[0], results.try_collect::<()>())
                .await?;
        }
        Ok(())
    }

    async fn run<T>(
        &self,
        operation: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        self.run_within(TIMEOUT, operation, name, request).await
    }

    /// Like [`Store::run`], but leaves it to the S3 client to detect a stall.
    async fn transfer<T>(
        &self,
        operation: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        let timeout = if self.is_directory() {
            TIMEOUT
        } else {
            Duration::MAX
        };
        self.run_within(timeout, operation, name, request).await
    }

    async fn run_within<T>(
        &self,
        timeout: Duration,
        operation: &'static str,
        name: &str,
        request: impl Future<Output = object_store::Result<T>>,
    ) -> Result<T> {
        use object_store::Error::{AlreadyExists, NotFound, Precondition};
        match tokio::time::timeout(timeout, request).await {
            Ok(Ok(value)) => {
                self.replies.fetch_add(1, Ordering::Relaxed);
                Ok(value)
            }
            Ok(Err(NotFound { .. })) if operation == READ => {
                Err(BackupError::Missing(self.url(name)))
            }
            Ok(Err(AlreadyExists { .. } | Precondition { .. })) => {
                Err(BackupError::Conflict(self.url(name)))
            }
            Ok(Err(error)) => Err(self.failure(operation, name, &error)),
            Err(elapsed) => Err(self.failure(operation, name, &elapsed)),
        }
    }

    fn failure(&self, operation: &'static str, name: &str, error: &dyn Error) -> BackupError {
        BackupError::Store {
            operation,
            object: self.url(name),
            cause: describe(error),
        }
    }
}

/// The only operation for which "not found" refers to the object, rather than to the bucket.
const READ: &str = "read";

/// Describes an error in one line. The library's text omits the root cause, and quotes entire XML
/// responses.
fn describe(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let element = |name: &str| {
        let (_, rest) = text.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    };
    if let (Some(code), Some(message)) = (element("Code"), element("Message")) {
        return format!("{code}: {message}");
    }
    let root = std::iter::successors(error.source(), |&it| it.source()).last();
    if let Some(root) = root
        .map(|it| it.to_string())
        .filter(|it| !text.contains(it))
    {
        text = format!("{root} ({text})");
    }
    if text.contains("/latest/api/token") {
        text = format!(
            "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use an instance \
             role: {text}"
        );
    }
    text.replace('\n', " ")
}

#[cfg(not(feature = "s3"))]
mod s3 {
    use std::io;

    pub(super) fn open(_: &str) -> io::Result<Box<dyn object_store::ObjectStore>> {
        let text = "this program was built without the feature `s3` of rkv-node";
        Err(io::Error::other(text))
    }
}
