//! Runs a [`Handshake`] over a new socket, with a timeout and within [`Limits::HANDSHAKE`].

use std::future::pending;
use std::io;
use std::net::SocketAddr;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout};

use crate::connect_error::ConnectError;
use crate::encryption::{Exchange, Keys};
use crate::handshake::{
    Handshake, HandshakeError, PeerInfo, ProvenKey, Purpose, Remote, Role, Step,
};
use crate::login_throttle::{Attempt, Guess, Verdict};
use crate::tcp::TcpConfig;
use crate::tcp::dial::connect;
use crate::tcp::peer_logins::PeerLogins;
use crate::tcp::send_time::ConnectionClock;
use crate::tcp::stream::Stream;
use rkv_messages::codec::{Batch, Decoder, Frame, FrameError, Kind, Limits};

/// An authenticated connection.
#[derive(Debug)]
pub(super) struct Established {
    pub(super) stream: Stream,
    pub(super) decoder: Decoder,
    /// Bytes already received after the handshake.
    pub(super) buffer: BytesMut,
    pub(super) peer: PeerInfo,
    pub(super) purpose: Purpose,
    /// The encryption keys. `None` for plaintext and for TLS.
    pub(super) keys: Option<Keys>,
    /// The secret or password that has authenticated the connection.
    pub(super) proven: Option<ProvenKey>,
    pub(super) clock: ConnectionClock,
}

impl Established {
    /// Returns whether the connection is encrypted, by its own keys or by TLS.
    pub(super) fn is_encrypted(&self) -> bool {
        self.keys.is_some() || matches!(self.stream, Stream::Tls(_))
    }
}

/// Connects to `route` and runs the handshake as the dialler. `route` is `address`, which a TLS
/// certificate must cover, or one of its IP addresses.
pub(super) async fn dial(
    config: &TcpConfig,
    address: &str,
    route: &str,
    purpose: Purpose,
) -> Result<Established, ConnectError> {
    let (stream, remote) = open_stream(config, address, route).await?;
    let (handshake, hello) = Handshake::dial(
        config.identity.clone(),
        config.secrets.clone(),
        purpose,
        nonce()?,
        exchange(&stream)?,
        remote,
    )?;
    let mut driver = HandshakeDriver::new(stream, handshake);
    let within = config.timings.dial_handshake;
    timeout(within, async {
        driver.send_frame(&hello).await?;
        let conclusion = driver.run().await?;
        let is_link_up = |peer: &PeerInfo| !config.faults.stalls_handshake(&peer.name);
        driver.conclude(conclusion, is_link_up).await
    })
    .await
    .map_err(|_| ConnectError::Timeout(within))?
    .map(|outcome| driver.establish(outcome, ConnectionClock::of_dialler(Instant::now())))
}

/// Connects to `route`, with TLS if configured. Falls back to a new connection without TLS if it
/// is optional and the peer does not support it.
async fn open_stream(
    config: &TcpConfig,
    address: &str,
    route: &str,
) -> Result<(Stream, Remote), ConnectError> {
    let connected = async || {
        let within = config.timings.connect;
        let stream = timeout(within, connect(route)).await;
        let stream = stream.map_err(|_| ConnectError::Timeout(within))??;
        stream.set_nodelay(true)?;
        Ok::<TcpStream, ConnectError>(stream)
    };
    let stream = connected().await?;
    let remote = Remote::from(stream.peer_addr()?.ip());
    let Some(tls) = &config.tls else {
        return Ok((Stream::Plain(stream), remote));
    };
    let within = config.timings.dial_handshake;
    let secure = timeout(within, tls.dial(stream, address)).await;
    let stream = match secure.map_err(|_| ConnectError::Timeout(within))?? {
        Some(stream) => stream,
        None => Stream::Plain(connected().await?),
    };
    Ok((stream, remote))
}

/// Runs the handshake as the acceptor. A node whose link is cut by fault injection gets no final
/// reply.
///
/// `permit` is released before a reply is delayed, so that failed logins keep no node out.
pub(super) async fn accept(
    config: &TcpConfig,
    stream: TcpStream,
    from: SocketAddr,
    logins: &PeerLogins,
    permit: Option<OwnedSemaphorePermit>,
) -> Result<Established, ConnectError> {
    stream.set_nodelay(true)?;
    let within = config.timings.accept_handshake;
    let stream = match &config.tls {
        None => Stream::Plain(stream),
        Some(tls) => {
            let accepted = timeout(within, tls.accept(stream)).await;
            accepted.map_err(|_| ConnectError::Timeout(within))??
        }
    };
    let handshake = Handshake::accept(
        config.identity.clone(),
        config.secrets.clone(),
        nonce()?,
        exchange(&stream)?,
        Remote::from(from.ip()),
    );
    let mut driver = HandshakeDriver::new(stream, handshake);
    let conclusion = timeout(within, driver.run()).await;
    let conclusion = conclusion.map_err(|_| ConnectError::Timeout(within))??;
    let (claims, throttle) = (driver.handshake.claims(), &logins.listener.throttle);
    if let Some(node) = &claims.node {
        logins.record_node(node, from.ip(), conclusion.result.as_ref().err());
    }
    let guess = claims
        .fingerprint
        .map(|fingerprint| throttle.guess(fingerprint));
    if let Some(attempt) = conclusion.client_login(guess) {
        let verdict = throttle.record(from.ip(), attempt);
        if verdict != Verdict::Reply {
            drop(permit);
            throttle.delay(verdict).await;
        }
        if verdict == Verdict::Refuse {
            // Released clients would give up on an unknown rejection, but retry after a close.
            return Err(io::Error::other("too many failed logins from this address").into());
        }
    }
    // Link faults never apply to clients, whose names are arbitrary.
    let is_link_up =
        |peer: &PeerInfo| peer.role == Role::Client || !config.faults.stalls_handshake(&peer.name);
    let outcome = timeout(within, driver.conclude(conclusion, is_link_up))
        .await
        .map_err(|_| ConnectError::Timeout(within))??;
    let epoch = driver.last_sent_at;
    Ok(driver.establish(outcome, ConnectionClock::Acceptor { epoch }))
}

fn nonce() -> io::Result<[u8; 32]> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(nonce)
}

/// Generates a key pair for the connection. Returns `None` if TLS already encrypts it.
fn exchange(stream: &Stream) -> io::Result<Option<Exchange>> {
    if let Stream::Tls(_) = stream {
        return Ok(None);
    }
    let none = || io::Error::other("the system's random number generator failed");
    Exchange::draw().ok_or_else(none).map(Some)
}

/// The result of a successful handshake.
type Outcome = (PeerInfo, Purpose, Option<Keys>);

/// The result of a handshake, of which the other end has yet to be told.
struct Conclusion {
    /// The final message, if this end sends it.
    send: Option<Vec<u8>>,
    result: Result<Outcome, HandshakeError>,
}

impl Conclusion {
    /// Returns whether a client has given the correct secret or password. `None` if the other end
    /// is a node, or has given neither.
    fn client_login(&self, guess: Option<Guess>) -> Option<Attempt> {
        match &self.result {
            Ok((peer, ..)) => (peer.role == Role::Client).then_some(Attempt::Correct),
            Err(
                HandshakeError::WrongSecret { role: Role::Client } | HandshakeError::WrongPassword,
            ) => Some(Attempt::Wrong(guess)),
            Err(_) => None,
        }
    }
}

struct HandshakeDriver {
    stream: Stream,
    handshake: Handshake,
    decoder: Decoder,
    buffer: BytesMut,
    /// An instant before the other end has received the latest frame.
    last_sent_at: Instant,
}

impl HandshakeDriver {
    fn new(stream: Stream, handshake: Handshake) -> HandshakeDriver {
        HandshakeDriver {
            stream,
            handshake,
            decoder: Decoder::new(Limits::HANDSHAKE),
            buffer: BytesMut::new(),
            last_sent_at: Instant::now(),
        }
    }

    /// Runs the handshake until it succeeds or fails, without sending the final message.
    async fn run(&mut self) -> Result<Conclusion, ConnectError> {
        loop {
            let frame = self.read_frame().await?;
            if frame.kind() != Kind::Handshake {
                return Err(FrameError::OutOfPlace(frame.kind()).into());
            }
            match self.handshake.step(frame.header()) {
                Step::Send(message) => self.send_frame(&message).await?,
                Step::Done {
                    send,
                    peer,
                    purpose,
                    keys,
                } => {
                    let result = Ok((peer, purpose, keys));
                    return Ok(Conclusion { send, result });
                }
                Step::Failed { send, error } => {
                    let result = Err(error);
                    return Ok(Conclusion { send, result });
                }
            }
        }
    }

    /// Sends the final message. Hangs instead if `is_link_up` returns `false` for the peer.
    async fn conclude(
        &mut self,
        Conclusion { send, result }: Conclusion,
        is_link_up: impl Fn(&PeerInfo) -> bool,
    ) -> Result<Outcome, ConnectError> {
        match result {
            Ok((peer, purpose, keys)) => {
                if !is_link_up(&peer) {
                    pending::<()>().await;
                }
                if let Some(message) = send {
                    self.send_frame(&message).await?;
                }
                Ok((peer, purpose, keys))
            }
            Err(error) => {
                if let Some(message) = send {
                    // Sending the rejection is best effort. The local error is returned either way.
                    let _ = self.send_frame(&message).await;
                    let _ = self.stream.shutdown().await;
                }
                Err(error.into())
            }
        }
    }

    async fn read_frame(&mut self) -> Result<Frame, ConnectError> {
        loop {
            if let Some(frame) = self.decoder.next(&mut self.buffer)? {
                return Ok(frame);
            }
            self.decoder.room(&mut self.buffer);
            if self.stream.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }

    async fn send_frame(&mut self, message: &[u8]) -> io::Result<()> {
        let mut batch = Batch::new();
        batch.push_bare(Kind::Handshake, message);
        let mut bytes = BytesMut::with_capacity(batch.len());
        batch.copy_to(&mut bytes);
        self.last_sent_at = Instant::now();
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await
    }

    fn establish(mut self, (peer, purpose, keys): Outcome, clock: ConnectionClock) -> Established {
        self.decoder.set_limits(match peer.role {
            Role::Peer => Limits::NODE,
            Role::Client => Limits::CLIENT,
        });
        Established {
            stream: self.stream,
            decoder: self.decoder,
            buffer: self.buffer,
            peer,
            purpose,
            keys,
            proven: self.handshake.proven_key(),
            clock,
        }
    }
}
