//! The restrictions that follow from the cluster's role as a primary or a standby.

use std::sync::atomic::{AtomicBool, Ordering};

use rkv_ring::Ring;

use crate::error::KvError;

/// Lock-free copies of the standby protocol's conclusions, which every request reads.
#[derive(Debug, Default)]
pub struct RoleGate {
    is_standby: AtomicBool,
    is_deposed: AtomicBool,
    clocks_differ: AtomicBool,
}

impl RoleGate {
    /// Records whether the cluster's data is a copy of another cluster's.
    pub fn set_standby(&self, is_standby: bool) {
        self.is_standby.store(is_standby, Ordering::Release);
    }

    /// Records whether another cluster has taken over, although the ring does not say so yet.
    pub fn set_deposed(&self, is_deposed: bool) {
        self.is_deposed.store(is_deposed, Ordering::Release);
    }

    /// Records whether the other cluster disagrees about the time. Nothing is purged meanwhile.
    #[doc(hidden)]
    pub fn set_clocks_differ(&self, clocks_differ: bool) {
        self.clocks_differ.store(clocks_differ, Ordering::Release);
    }

    pub(crate) fn clocks_differ(&self) -> bool {
        self.clocks_differ.load(Ordering::Acquire)
    }

    /// Returns the last argument of [`RoleGate::set_standby`].
    #[inline]
    pub fn is_standby(&self) -> bool {
        self.is_standby.load(Ordering::Acquire)
    }

    /// Returns the last argument of [`RoleGate::set_deposed`].
    #[inline]
    pub fn is_deposed(&self) -> bool {
        self.is_deposed.load(Ordering::Acquire)
    }

    /// Returns whether this node rejects writes while it routes by `ring`.
    #[inline]
    pub fn is_read_only(&self, ring: &Ring) -> bool {
        self.is_deposed() || ring.is_read_only()
    }

    /// Admits a write to a quorum keyspace. A standby accepts those that both sites share.
    #[inline]
    pub(crate) fn check_write(&self, ring: &Ring, keyspace: u32) -> Result<(), KvError> {
        match self.is_deposed() || (ring.is_read_only() && !ring.is_shared(keyspace)) {
            true => Err(KvError::ReadOnly),
            false => Ok(()),
        }
    }

    /// Admits a client's read of data that is not mirrored. Fails on a standby, where the
    /// primary's keys would seem to be missing. Backups and exports read the local data regardless.
    pub fn check_unmirrored_read(&self, keyspace: &str) -> Result<(), KvError> {
        match self.is_standby() {
            true => Err(KvError::NotMirrored(keyspace.to_owned())),
            false => Ok(()),
        }
    }
}
