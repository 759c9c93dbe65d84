//! Delays the drop of a keyspace until the continuous backup, which a higher crate runs, has its
//! writes.

use std::sync::OnceLock;

use futures::future::BoxFuture;

/// Waits for the upload of the named keyspace, or fails with the reason.
type AwaitUpload = Box<dyn Fn(String) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// The connection to this node's backup service, if it has one.
#[derive(Default)]
pub struct BackupGate(OnceLock<AwaitUpload>);

impl BackupGate {
    /// Connects the backup service. Only the first call has an effect.
    pub fn connect(&self, await_upload: AwaitUpload) {
        self.0.get_or_init(|| await_upload);
    }

    /// Waits until the backup has the writes that `keyspace` has acknowledged so far.
    pub(crate) async fn await_upload(&self, keyspace: &str) -> Result<(), String> {
        match self.0.get() {
            Some(await_upload) => await_upload(keyspace.to_owned()).await,
            None => Ok(()),
        }
    }
}
