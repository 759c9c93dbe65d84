//! Reserves loopback ports for nodes and other servers.
//!
//! The ports of a stopped node look free, so a reservation keeps a fourth port bound. That excludes
//! other tests, also those of other processes.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result};

/// Below the ports of `rkv demo` and of `rkv-testkit`, and below the ephemeral ones.
const PORTS: Range<u16> = 10_000..20_000;
const PORTS_PER_GROUP: usize = 4;
/// The distance between the first groups of two processes with consecutive IDs.
const GROUPS_PER_PROCESS: usize = 25;

/// Three ports that were free for TCP and UDP, and that no other test gets until this is dropped.
pub(super) struct PortReservation {
    pub(super) ports: [u16; 3],
    _lock: UdpSocket,
}

impl PortReservation {
    /// Reserves the next free group. A released one is reused last, because the former peers of its
    /// node may still contact it.
    pub(super) fn new() -> Result<PortReservation> {
        static NEXT: AtomicUsize = AtomicUsize::new(0);
        let groups = PORTS.len() / PORTS_PER_GROUP;
        let first_group = std::process::id() as usize * GROUPS_PER_PROCESS;
        let reserve_next = |_| {
            let group = (first_group + NEXT.fetch_add(1, Ordering::Relaxed)) % groups;
            PortReservation::at(PORTS.start + (group * PORTS_PER_GROUP) as u16)
        };
        (0..groups).find_map(reserve_next).context("no free ports")
    }

    /// Reserves the group that starts at `first`. Returns `None` if it is reserved or in use.
    fn at(first: u16) -> Option<PortReservation> {
        let _lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, first + 3)).ok()?;
        let ports = [first, first + 1, first + 2];
        let reservation = PortReservation { ports, _lock };
        ports.into_iter().all(is_free).then_some(reservation)
    }
}

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
}

/// Returns three ports that are free for TCP and UDP, and reserves them until the process exits.
pub fn free_ports() -> Result<[u16; 3]> {
    let reservation = PortReservation::new()?;
    let ports = reservation.ports;
    std::mem::forget(reservation);
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unused_ports_are_not_reserved_twice() {
        let reservation = PortReservation::new().unwrap();
        assert!(PortReservation::at(reservation.ports[0]).is_none());
    }
}
