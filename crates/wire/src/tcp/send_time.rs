//! Tells the receiver of a message how long ago it was sent, using only monotonic clocks.
//!
//! A request carries a relative timeout. Without its send time, a request that has waited in a
//! queue, on a link or in the socket of a paused process would get its whole timeout again, and
//! could be executed long after its sender has given it up.
//!
//! Both ends count from the connection's *epoch*, the instant before the acceptor sent its last
//! handshake message. The dialler knows an upper bound of that instant, and lowers it with the clock
//! readings in the acceptor's heartbeats. Before messages that
//! [expire](rkv_messages::Message::expires), it sends the time at which they were queued.
//!
//! Readings and send times are heartbeats whose header is [`TAG`] and a little-endian `i64` of
//! milliseconds since the epoch. A peer without this module ignores them.
//!
//! **Invariant:** a message was sent no earlier than its receiver computes. The error is the delay
//! of the fastest recent reading.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The first byte of a header.
const TAG: u8 = b't';
/// How long the dialler prefers a reading to slower ones. It bounds the error from clocks that run
/// at different rates.
const MAX_READING_AGE: Duration = Duration::from_secs(10);

/// The header of a reading or a send time.
pub(super) type Header = [u8; 9];

/// One end's knowledge of the epoch.
#[derive(Debug)]
pub(super) enum ConnectionClock {
    Acceptor { epoch: Instant },
    Dialler(Mutex<EpochBound>),
}

/// The latest instant at which the epoch can have been.
#[derive(Debug)]
pub(super) struct EpochBound {
    epoch: Instant,
    measured_at: Instant,
}

impl ConnectionClock {
    /// Returns the clock of a dialler that has completed its handshake by `now`.
    pub(super) fn of_dialler(now: Instant) -> ConnectionClock {
        ConnectionClock::Dialler(Mutex::new(EpochBound {
            epoch: now,
            measured_at: now,
        }))
    }

    pub(super) fn is_acceptor(&self) -> bool {
        matches!(self, ConnectionClock::Acceptor { .. })
    }

    /// Returns the header of a heartbeat at `now`. `None` on the dialler.
    pub(super) fn reading(&self, now: Instant) -> Option<Header> {
        match self {
            ConnectionClock::Acceptor { epoch } => Some(encode(*epoch, now)),
            ConnectionClock::Dialler(_) => None,
        }
    }

    /// Returns the header that precedes messages queued at `queued_at`. `None` on the acceptor.
    pub(super) fn send_time(&self, queued_at: Instant) -> Option<Header> {
        match self {
            ConnectionClock::Acceptor { .. } => None,
            ConnectionClock::Dialler(bound) => Some(encode(bound.lock().epoch, queued_at)),
        }
    }

    /// Handles the header of a heartbeat that has arrived by `now`. Returns the send time of the
    /// following messages, if the header has one.
    pub(super) fn receive(&self, header: &[u8], now: Instant) -> Option<Instant> {
        let time_ms = i64::from_le_bytes(header.strip_prefix(&[TAG])?.try_into().ok()?);
        let distance = Duration::from_millis(time_ms.unsigned_abs());
        match self {
            ConnectionClock::Acceptor { epoch } if time_ms < 0 => epoch.checked_sub(distance),
            ConnectionClock::Acceptor { epoch } => Some(epoch.checked_add(distance)?.min(now)),
            ConnectionClock::Dialler(bound) => {
                let epoch = now.checked_sub(distance)?;
                let mut bound = bound.lock();
                if epoch <= bound.epoch || now >= bound.measured_at + MAX_READING_AGE {
                    *bound = EpochBound {
                        epoch,
                        measured_at: now,
                    };
                }
                None
            }
        }
    }
}

/// Encodes the time from `epoch` to `instant`, rounded down.
fn encode(epoch: Instant, instant: Instant) -> Header {
    let time_ms = match instant.checked_duration_since(epoch) {
        Some(after) => after.as_millis() as i64,
        None => -((epoch - instant).as_millis() as i64) - 1,
    };
    let mut header = [TAG; 9];
    header[1..].copy_from_slice(&time_ms.to_le_bytes());
    header
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn send_time_is_early_by_the_delay_of_the_fastest_recent_reading() {
        let epoch = Instant::now();
        let acceptor = ConnectionClock::Acceptor { epoch };
        let dialler = ConnectionClock::of_dialler(epoch + 300 * MS);
        let read = |at_ms: u32, delay_ms: u32| {
            let reading = acceptor.reading(epoch + at_ms * MS).unwrap();
            dialler.receive(&reading, epoch + (at_ms + delay_ms) * MS);
        };
        let error_of = |queued_ms: u32| {
            let queued_at = epoch + queued_ms * MS;
            let header = dialler.send_time(queued_at).unwrap();
            queued_at - acceptor.receive(&header, epoch + 60_000 * MS).unwrap()
        };
        assert_eq!(error_of(100), 301 * MS);
        assert_eq!(error_of(500), 300 * MS);
        read(1_000, 2);
        read(2_000, 700);
        assert_eq!(error_of(3_000), 2 * MS);
        read(12_000, 5);
        assert_eq!(error_of(13_000), 5 * MS);
    }

    #[test]
    fn other_heartbeats_have_no_send_time() {
        let epoch = Instant::now();
        let acceptor = ConnectionClock::Acceptor { epoch };
        assert_eq!(acceptor.receive(&[], epoch), None);
        assert_eq!(acceptor.receive(&[TAG; 8], epoch), None);
    }
}
