//! Runs the handshake over a new socket.
//!
//! Carries [`Handshake`] over a socket, within a time and within [`Limits::HANDSHAKE`].

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::BytesMut;
use rkv_ring::NodeName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::handshake::{Handshake, HandshakeError, PeerInfo, Purpose, Remote, Role, Step};
use crate::seal::{Exchange, Keys};
use crate::tcp::TcpConfig;
use crate::tcp::reach::connect;
use crate::tcp::stream::Stream;
use rkv_messages::codec::{Batch, Decoder, Frame, FrameError, Kind, Limits};

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address cannot be resolved or connected to, or the connection broke.
    #[error("cannot be reached: {0}")]
    Io(#[from] io::Error),
    /// Nobody answered in time.
    #[error("no answer within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The two ends do not come together over TLS.
    #[error("over TLS: {0}")]
    Tls(String),
    /// Somebody answered who is not one to talk to.
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    /// Something else than rkv answered.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// Another node lives at that address now.
    #[error("{found} answers where {expected} was expected")]
    WrongName {
        /// Who was dialled.
        expected: NodeName,
        /// Who answered.
        found: NodeName,
    },
}

impl ConnectError {
    /// Whether nobody listens there: whoever did is gone.
    pub fn is_refused(&self) -> bool {
        matches!(self, ConnectError::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether no node can be expected at that address: nobody listens, the name means nothing, or something else answers.
    pub fn is_nobody(&self) -> bool {
        match self {
            ConnectError::Io(error) => matches!(
                error.kind(),
                io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
            ),
            ConnectError::Frame(_) => true,
            _ => false,
        }
    }

    /// Whether the two ends hold different secrets: no other try will go better.
    pub fn is_wrong_secret(&self) -> bool {
        matches!(
            self,
            ConnectError::Handshake(HandshakeError::WrongSecret { .. })
        )
    }
}

/// A connection whose two ends know each other.
#[derive(Debug)]
pub(super) struct Established {
    pub(super) stream: Stream,
    pub(super) decoder: Decoder,
    /// Received behind the handshake already.
    pub(super) buffer: BytesMut,
    pub(super) peer: PeerInfo,
    pub(super) purpose: Purpose,
    /// What it is encrypted by; `None`: it is plain.
    pub(super) keys: Option<Keys>,
}

impl Established {
    /// Whether others cannot read what passes.
    pub(super) fn is_encrypted(&self) -> bool {
        self.keys.is_some() || matches!(self.stream, Stream::Tls(_))
    }
}

/// Connects to `address` and proves who both are.
pub(super) async fn dial(
    config: &TcpConfig,
    address: &str,
    purpose: Purpose,
) -> Result<Established, ConnectError> {
    let (stream, remote) = reach(config, address).await?;
    let (handshake, hello) = Handshake::dial(
        config.identity.clone(),
        config.secrets.clone(),
        purpose,
        nonce()?,
        exchange(&stream)?,
        remote,
    )?;
    let mut shake = Shake::new(stream, handshake);
    let within = config.timings.dial_handshake;
    timeout(within, async {
        shake.say(&hello).await?;
        shake
            .run(|peer| !config.faults.is_deaf_to(&peer.name))
            .await
    })
    .await
    .map_err(|_| ConnectError::Timeout(within))?
    .map(|met| shake.establish(met))
}

/// A socket that is connected to `address`, with TLS around it where that is wanted.
async fn reach(config: &TcpConfig, address: &str) -> Result<(Stream, Remote), ConnectError> {
    let connected = async || {
        let within = config.timings.connect;
        let stream = timeout(within, connect(address)).await;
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

/// Hears out whoever connected from `from`. A node whose link is cut on purpose gets no answer.
pub(super) async fn accept(
    config: &TcpConfig,
    stream: TcpStream,
    from: SocketAddr,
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
    let mut shake = Shake::new(stream, handshake);
    // A client may call itself what it likes: no link of it is cut.
    let welcome =
        |peer: &PeerInfo| peer.role == Role::Client || !config.faults.is_deaf_to(&peer.name);
    let met = timeout(within, shake.run(welcome))
        .await
        .map_err(|_| ConnectError::Timeout(within))??;
    Ok(shake.establish(met))
}

fn nonce() -> io::Result<[u8; 32]> {
    let mut nonce = [0; 32];
    getrandom::fill(&mut nonce).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(nonce)
}

/// The part in keys for a connection; none: it is encrypted already.
fn exchange(stream: &Stream) -> io::Result<Option<Exchange>> {
    if let Stream::Tls(_) = stream {
        return Ok(None);
    }
    let none = || io::Error::other("the system gives no random numbers");
    Exchange::draw().ok_or_else(none).map(Some)
}

/// What a handshake comes to.
type Met = (PeerInfo, Purpose, Option<Keys>);

struct Shake {
    stream: Stream,
    handshake: Handshake,
    decoder: Decoder,
    buffer: BytesMut,
}

impl Shake {
    fn new(stream: Stream, handshake: Handshake) -> Shake {
        Shake {
            stream,
            handshake,
            decoder: Decoder::new(Limits::HANDSHAKE),
            buffer: BytesMut::new(),
        }
    }

    /// Until both are done or one refuses. A peer that is not `welcome` waits for ever for the last word.
    async fn run(&mut self, welcome: impl Fn(&PeerInfo) -> bool) -> Result<Met, ConnectError> {
        loop {
            let frame = self.hear().await?;
            if frame.kind() != Kind::Handshake {
                return Err(FrameError::OutOfPlace(frame.kind()).into());
            }
            match self.handshake.step(frame.header()) {
                Step::Send(message) => self.say(&message).await?,
                Step::Done {
                    send,
                    peer,
                    purpose,
                    keys,
                } => {
                    if !welcome(&peer) {
                        pending::<()>().await;
                    }
                    if let Some(message) = send {
                        self.say(&message).await?;
                    }
                    return Ok((peer, purpose, keys));
                }
                Step::Failed { send, error } => {
                    if let Some(message) = send {
                        // The refusal is a courtesy: our own reason stands whether or not it arrives.
                        let _ = self.say(&message).await;
                        let _ = self.stream.shutdown().await;
                    }
                    return Err(error.into());
                }
            }
        }
    }

    async fn hear(&mut self) -> Result<Frame, ConnectError> {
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

    async fn say(&mut self, message: &[u8]) -> io::Result<()> {
        let mut batch = Batch::new();
        batch.push_bare(Kind::Handshake, message);
        let mut bytes = BytesMut::with_capacity(batch.len());
        batch.copy_to(&mut bytes);
        self.stream.write_all(&bytes).await?;
        self.stream.flush().await
    }

    fn establish(mut self, (peer, purpose, keys): Met) -> Established {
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
        }
    }
}
