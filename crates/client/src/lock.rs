//! A distributed lock with a lease and a fencing token.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_ring::keyspace::STRONG_NAME;
use tokio::time::sleep;

use crate::client::{Client, unexpected_reply};
use crate::error::{Error, Result};
use crate::retry::jittered_delay;
use crate::strong::Strong;

/// Maximum delay between attempts to acquire a lock.
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(128);
/// Maximum lease.
const MAX_LEASE: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A held lock. Created by [`Client::lock`] and [`Client::try_lock`].
///
/// The lock is held until it is released or its lease ends. A holder may be paused beyond its lease
/// without noticing, so pass the [`token`](Lock::token) to the protected resource, and let that
/// reject any token below the highest it has seen.
///
/// Dropping the lock releases it in the background, unless the runtime stops first.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example(client: rkv_client::Client) -> rkv_client::Result<()> {
/// let (lease, wait) = (Duration::from_secs(10), Duration::from_secs(60));
/// let mut lock = client.lock("reindex", lease, wait).await?;
/// for part in 0..100 {
///     println!("writing part {part} with token {}", lock.token());
///     lock.renew().await?;
/// }
/// lock.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when it is dropped"]
pub struct Lock {
    key: LockKey,
    token: u64,
    lease: Duration,
    valid_until: Instant,
    is_released: bool,
}

/// The key that stores a lock.
#[derive(Debug, Clone)]
struct LockKey {
    keyspace: Strong<()>,
    name: Bytes,
}

/// # Locks
impl Client {
    /// Acquires the lock `name` for the duration of `lease`, waiting up to `wait` while another
    /// caller holds it. Waiting callers poll, so they are not served in arrival order.
    ///
    /// The lock is the key `name` of this client's [`keyspace`](Client::keyspace), which must be
    /// strong, or else of the keyspace `strong`. If the call is cancelled or fails with
    /// [`Error::Unknown`], the lock may remain held until the lease ends.
    ///
    /// # Errors
    ///
    /// Fails with [`Error::Timeout`] if the lock is still held after `wait`, and with
    /// [`Error::Value`] if the key holds other data.
    pub async fn lock(
        &self,
        name: impl AsRef<[u8]>,
        lease: Duration,
        wait: Duration,
    ) -> Result<Lock> {
        let (key, owner) = (self.lock_key(name.as_ref()), random_owner()?);
        let (started, mut attempts, mut unknown) = (Instant::now(), 0_u32, None);
        loop {
            let error = match key.acquire(&owner, lease).await {
                Ok(Some(lock)) => return Ok(lock),
                Ok(None) => {
                    unknown = None;
                    Error::Timeout(wait)
                }
                Err(error) if error.was_maybe_applied() => unknown.insert(error).clone(),
                Err(error) if error.is_retryable() => error,
                Err(error) => return Err(error),
            };
            let left = wait.saturating_sub(started.elapsed());
            if left.is_zero() || self.shared().check_not_stopped().is_err() {
                return Err(unknown.unwrap_or(error));
            }
            attempts = attempts.saturating_add(1);
            sleep(jittered_delay(attempts, MAX_POLL_INTERVAL).min(left)).await;
        }
    }

    /// Like [`lock`](Client::lock), but returns `None` without waiting if another caller holds the
    /// lock.
    pub async fn try_lock(&self, name: impl AsRef<[u8]>, lease: Duration) -> Result<Option<Lock>> {
        let key = self.lock_key(name.as_ref());
        key.acquire(&random_owner()?, lease).await
    }

    fn lock_key(&self, name: &[u8]) -> LockKey {
        LockKey {
            keyspace: self.strong(self.space().as_deref().unwrap_or(STRONG_NAME)),
            name: Bytes::copy_from_slice(name),
        }
    }
}

impl Lock {
    /// Returns the fencing token. It is greater than the token of every earlier holder of this
    /// lock. Tokens are not consecutive.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the time until which the lease lasts at least, unless a node's clock jumps forward.
    pub fn valid_until(&self) -> Instant {
        self.valid_until
    }

    /// Restarts the lease and keeps the token. Fails with [`Error::LockLost`] if the lease has
    /// ended.
    pub async fn renew(&mut self) -> Result<()> {
        let started = Instant::now();
        self.key.set_lease(self.token, self.lease).await?;
        self.valid_until = started + self.lease;
        Ok(())
    }

    /// Releases the lock. Fails with [`Error::LockLost`] if the lease may have ended earlier.
    pub async fn release(mut self) -> Result<()> {
        self.release_in_place().await
    }

    pub(crate) async fn release_in_place(&mut self) -> Result<()> {
        if self.is_released {
            return Ok(());
        }
        let released = self.key.set_lease(self.token, Duration::ZERO).await;
        self.is_released = true;
        released
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if !self.is_released {
            let (key, token) = (self.key.clone(), self.token);
            // If this fails, the lease ends the lock.
            let release = async move { key.set_lease(token, Duration::ZERO).await };
            self.key.keyspace.client.inner().runtime.spawn(release);
        }
    }
}

impl LockKey {
    async fn acquire(&self, owner: &str, lease: Duration) -> Result<Option<Lock>> {
        if lease.as_millis() == 0 || lease > MAX_LEASE {
            let message = "a lease must last at least 1 ms and at most 365 days";
            return Err(Error::invalid("bad_lease", message));
        }
        let started = Instant::now();
        let token = self.call("rkv.lock", owner, lease).await?;
        Ok((token > 0).then(|| Lock {
            key: self.clone(),
            token,
            lease,
            valid_until: started + lease,
            is_released: false,
        }))
    }

    /// Restarts the lease, or ends it if `lease` is zero.
    async fn set_lease(&self, token: u64, lease: Duration) -> Result<()> {
        match self.call("rkv.lease", &token.to_string(), lease).await? {
            0 => Err(Error::LockLost),
            _ => Ok(()),
        }
    }

    /// Executes a lock command. These are idempotent, so one with an unknown outcome is repeated.
    async fn call(&self, name: &'static str, holder: &str, lease: Duration) -> Result<u64> {
        // The log's time is rounded down to milliseconds, which must not shorten the lease.
        let lease_ms = lease.as_micros().div_ceil(1_000) + u128::from(!lease.is_zero());
        let args = [
            self.name.clone(),
            holder.to_owned().into(),
            lease_ms.to_string().into(),
        ];
        let (timeout, started) = (self.keyspace.client.timeout_for(None)?, Instant::now());
        let (mut keyspace, mut attempts, mut unknown) = (self.keyspace.clone(), 0, None);
        loop {
            let error = match keyspace.execute(name, args.clone()).await {
                Ok(Reply::Integer(number)) => return Ok(number.unsigned_abs()),
                Ok(_) => return Err(unexpected_reply().after_write()),
                Err(error) if error.was_maybe_applied() => error,
                Err(error) => return Err(unknown.unwrap_or(error.if_unsupported("locks"))),
            };
            attempts += 1;
            let delay = jittered_delay(attempts, MAX_POLL_INTERVAL);
            sleep(delay.min(timeout.saturating_sub(started.elapsed()))).await;
            let left = timeout.saturating_sub(started.elapsed());
            if left.as_millis() == 0 {
                return Err(error);
            }
            (keyspace, unknown) = (keyspace.within(left), Some(error));
        }
    }
}

/// Returns the ID by which the lock recognises the retries of one caller.
fn random_owner() -> Result<String> {
    let mut id = [0; 16];
    getrandom::fill(&mut id)
        .map_err(|error| Error::Unreachable(format!("failed to generate a lock ID: {error}")))?;
    Ok(format!("{:032x}", u128::from_le_bytes(id)))
}
