//! The replication connection to the source: sends PSYNC, downloads the snapshot, and then receives
//! the commands on a thread of its own.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use parking_lot::{Condvar, Mutex};
use rkv_resp::Reply;
use rkv_resp::client::{Client, encode};

use super::progress::{Backlog, Lag};
use super::spool::Spool;
use super::stream::{Piece, Preamble};
use crate::failure::{Failure, Kind};
use crate::import::redis::{Endpoint, Stream, disconnected, rejection, unavailable, words};

/// The timeout of one read, after which other work is done.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long the source may be silent. By default it sends PING every 10 seconds.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// The longest interval between acknowledgements.
const ACK_INTERVAL: Duration = Duration::from_secs(1);
const READ_BYTES: usize = 64 << 10;

/// The source's reply to PSYNC.
pub(super) enum Start {
    /// It continues from the requested offset, in the history with this ID if it names one.
    Continue(Option<String>),
    /// It sends a snapshot with this replication ID and offset.
    Snapshot(String, u64),
}

/// A connection on which PSYNC has been sent.
pub(super) struct Link {
    host: String,
    stream: Box<dyn Stream>,
    preamble: Preamble,
    input: BytesMut,
    heard_at: Instant,
}

fn cannot_spool(error: &io::Error) -> Failure {
    let directory = std::env::temp_dir();
    let text = format!(
        "cannot keep the source's data in {}: {error}; TMPDIR selects the directory",
        directory.display()
    );
    Failure::new(Kind::Internal, "spool", text)
}

impl Link {
    /// Requests the stream after an offset of a history, or else a snapshot.
    pub(super) fn open(
        endpoint: &Endpoint,
        after: Option<(&str, u64)>,
    ) -> Result<(Link, Start), Failure> {
        let (host, (mut stream, socket)) = (endpoint.host(), endpoint.open()?);
        let lost = |error: io::Error| disconnected(host, &error);
        let mut client = Client::new(&mut stream);
        if let Some(login) = endpoint.login()
            && let Reply::Error(text) = client.call(&login).map_err(lost)?
        {
            return Err(rejection(host, &text));
        }
        // Only Valkey knows `version`, and without it sends no field TTLs. No port is announced,
        // so that a Sentinel cannot promote this replica.
        let options = ["REPLCONF capa eof capa psync2", "REPLCONF version 9.0.0"];
        client.pipeline(&options.map(words)).map_err(lost)?;
        let (history, next) = after.map_or(("?", "-1".to_owned()), |(history, offset)| {
            (history, (offset + 1).to_string())
        });
        client
            .send(&encode(&[["PSYNC", history, &next]]))
            .map_err(lost)?;
        drop(client);
        socket.set_read_timeout(Some(POLL_INTERVAL)).map_err(lost)?;
        let mut link = Link {
            host: host.to_owned(),
            stream,
            preamble: Preamble::default(),
            input: BytesMut::new(),
            heard_at: Instant::now(),
        };
        let start = match (link.next_piece()?, after) {
            (Piece::FullResync(history, offset), _) => Start::Snapshot(history, offset),
            (Piece::Continue(history), Some(_)) => Start::Continue(history),
            _ => return Err(link.refused("it continues a stream that was not requested")),
        };
        Ok((link, start))
    }

    fn refused(&self, reason: &str) -> Failure {
        let (host, reason) = (
            &self.host,
            reason.split(", with args").next().unwrap_or(reason),
        );
        let text = format!(
            "the Redis server at {host} refuses to replicate ({reason}): allow the user PSYNC and \
             REPLCONF, or import without --follow"
        );
        Failure::new(Kind::ReplicationRefused, "psync", text)
    }

    /// Waits briefly for input. Fails if the connection is broken or has been silent for too long.
    fn read(&mut self) -> Result<(), Failure> {
        let mut buffer = [0; READ_BYTES];
        let error = match self.stream.read(&mut buffer) {
            Ok(0) => io::Error::other("the server closed it"),
            Ok(length) => {
                self.input.extend_from_slice(&buffer[..length]);
                self.heard_at = Instant::now();
                return Ok(());
            }
            Err(error) => error,
        };
        let is_idle = matches!(
            error.kind(),
            ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
        );
        match is_idle && self.heard_at.elapsed() < SILENCE_TIMEOUT {
            true => Ok(()),
            false => Err(disconnected(&self.host, &error)),
        }
    }

    fn next_piece(&mut self) -> Result<Piece, Failure> {
        loop {
            match self
                .preamble
                .next(&mut self.input)
                .map_err(|reason| self.refused(&reason))?
            {
                Some(Piece::Refused(error)) => {
                    return Err(
                        unavailable(&self.host, &error).unwrap_or_else(|| self.refused(&error))
                    );
                }
                Some(piece) => return Ok(piece),
                None => self.read()?,
            }
        }
    }

    /// Downloads the snapshot to a temporary file. `progress` receives the size so far.
    pub(super) fn download(&mut self, mut progress: impl FnMut(u64)) -> Result<File, Failure> {
        let mut file = tempfile::tempfile().map_err(|it| cannot_spool(&it))?;
        let mut size = 0;
        while let Piece::Snapshot(bytes) = self.next_piece()? {
            file.write_all(&bytes).map_err(|it| cannot_spool(&it))?;
            size += bytes.len() as u64;
            progress(size);
        }
        Ok(file)
    }

    /// Starts to receive the commands, which follow this offset.
    pub(super) fn receive(mut self, offset: u64) -> Result<Receiver, Failure> {
        let state = Mutex::new(State {
            spool: Spool::default(),
            received: offset,
            heard_at: Instant::now(),
            applied: 0,
            lag: Lag::default(),
            failure: None,
        });
        let shared = Arc::new(Shared {
            state,
            arrival: Condvar::new(),
        });
        let receiver = Receiver(shared.clone());
        let run = move || {
            let failure = self.fill(&shared).err();
            shared.state.lock().failure = failure;
            shared.arrival.notify_one();
        };
        let thread = std::thread::Builder::new().name("receiver".to_owned());
        let started = thread.spawn(run);
        started.map_err(|error| Failure::internal(format!("cannot start a thread: {error}")))?;
        Ok(receiver)
    }

    /// Fills the spool until the [`Receiver`] is dropped.
    fn fill(&mut self, shared: &Arc<Shared>) -> Result<(), Failure> {
        let mut acknowledged = None::<(u64, Instant)>;
        while Arc::strong_count(shared) > 1 {
            let (input, mut state) = (self.input.split(), shared.state.lock());
            if !input.is_empty() {
                state.spool.write(&input).map_err(|it| cannot_spool(&it))?;
                state.received += input.len() as u64;
                state.heard_at = self.heard_at;
                state.delay();
                shared.arrival.notify_one();
            }
            // WAIT on the source counts this replica, so only committed commands are acknowledged.
            // That also answers REPLCONF GETACK, whose own bytes move the offset.
            let applied = state.applied;
            drop(state);
            if acknowledged
                .is_none_or(|(offset, at)| offset < applied || at.elapsed() >= ACK_INTERVAL)
            {
                let ack = encode(&[["REPLCONF", "ACK", &applied.to_string()]]);
                let sent = self
                    .stream
                    .write_all(&ack)
                    .and_then(|()| self.stream.flush());
                sent.map_err(|error| disconnected(&self.host, &error))?;
                acknowledged = Some((applied, Instant::now()));
            }
            self.read()?;
        }
        Ok(())
    }
}

struct State {
    spool: Spool,
    /// The offset after the last byte of the spool.
    received: u64,
    heard_at: Instant,
    applied: u64,
    lag: Lag,
    /// The reason why nothing more will be received.
    failure: Option<Failure>,
}

impl State {
    /// Records what has arrived, and returns how long the oldest unapplied byte has waited.
    fn delay(&mut self) -> Duration {
        self.lag
            .observe(Instant::now(), self.received, self.applied)
    }
}

struct Shared {
    state: Mutex<State>,
    arrival: Condvar,
}

/// The reading end of the spool. Dropping it closes the connection.
pub(super) struct Receiver(Arc<Shared>);

impl Receiver {
    /// Returns up to `max_bytes` of the stream, or none if nothing arrives soon. Fails once the
    /// connection has failed and everything before that has been read.
    pub(super) fn read(&self, max_bytes: u64) -> Result<Vec<u8>, Failure> {
        let mut state = self.0.state.lock();
        let read = |state: &mut State| state.spool.read(max_bytes).map_err(|it| cannot_spool(&it));
        let bytes = read(&mut state)?;
        if !bytes.is_empty() {
            return Ok(bytes);
        } else if let Some(failure) = &state.failure {
            return Err(failure.clone());
        }
        self.0.arrival.wait_for(&mut state, POLL_INTERVAL);
        read(&mut state)
    }

    /// Lets the source know that the target has committed the stream up to this offset. Returns what
    /// remains.
    pub(super) fn acknowledge(&self, offset: u64) -> Backlog {
        let mut state = self.0.state.lock();
        state.applied = offset;
        Backlog {
            bytes: state.received - offset,
            delay: state.delay(),
            silence: state.heard_at.elapsed(),
        }
    }
}
