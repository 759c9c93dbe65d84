//! The control connection to the source, on which it is inspected and fenced.

use std::io;
use std::net::TcpStream;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_api::records::by_command::text;
use rkv_resp::Reply;
use rkv_resp::client::{Client, encode};
use rkv_tls::client::Files;

use super::info::Info;
use super::position::Fence;
use super::stream::Command;
use crate::failure::{Failure, Kind};
use crate::import::redis::{self, Address, Stream, describe_error, rejection};

/// The timeout of a command outside the cut-over.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// A value of `min-replicas-to-write` that no server meets.
const FENCE_REPLICAS: u64 = 1_000;
/// The `reason` of a failure that a new connection may overcome.
pub(super) const DISCONNECTED: &str = "source_disconnected";

/// The address of the source and the files for TLS.
pub(super) struct Endpoint {
    pub(super) address: Address,
    pub(super) files: Files,
}

impl Endpoint {
    pub(super) fn host(&self) -> &str {
        &self.address.host
    }

    /// Opens a connection without logging in. Returns its stream, and its socket for timeouts.
    pub(super) fn open(&self) -> Result<(Box<dyn Stream>, TcpStream), Failure> {
        redis::open(&self.address, &self.files, RESPONSE_TIMEOUT).map_err(|it| match it.kind {
            Kind::Unreachable => Failure::new(Kind::Unreachable, DISCONNECTED, it.message),
            _ => it,
        })
    }

    /// Returns the AUTH command, if there is a password.
    pub(super) fn login(&self) -> Option<Command> {
        let Address { user, password, .. } = &self.address;
        let words = ["AUTH"].into_iter().chain(user.as_deref());
        let words = words.chain([password.as_deref()?]);
        Some(words.map(|it| it.to_owned().into()).collect())
    }
}

/// Returns the failure for a broken or silent connection to the source at `host`.
pub(super) fn disconnected(host: &str, error: &io::Error) -> Failure {
    let cause = match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut => "it does not respond".to_owned(),
        _ => describe_error(error),
    };
    let text = format!("lost the connection to the Redis server at {host}: {cause}");
    Failure::new(Kind::Unreachable, DISCONNECTED, text)
}

/// Returns the failure for an error reply that the source gives only for a while.
pub(super) fn unavailable(host: &str, error: &str) -> Option<Failure> {
    let is_temporary = ["LOADING ", "BUSY ", "NOMASTERLINK "]
        .iter()
        .any(|it| error.starts_with(it));
    is_temporary.then(|| disconnected(host, &io::Error::other(error)))
}

pub(super) fn words(line: &str) -> Command {
    line.split(' ')
        .map(|it| Bytes::from(it.to_owned()))
        .collect()
}

/// A logged-in connection. After a timeout it can only send.
pub(super) struct Source {
    host: String,
    client: Client<Box<dyn Stream>>,
    socket: TcpStream,
    /// Replaces the usual timeout.
    pub(super) deadline: Option<Instant>,
}

impl Source {
    pub(super) fn connect(endpoint: &Endpoint) -> Result<Source, Failure> {
        let (stream, socket) = endpoint.open()?;
        let mut source = Source {
            host: endpoint.host().to_owned(),
            client: Client::new(stream),
            socket,
            deadline: None,
        };
        if let Some(login) = endpoint.login() {
            source.call(login)?;
        }
        Ok(source)
    }

    /// Returns the replies to commands, which may be errors.
    pub(super) fn pipeline(&mut self, commands: &[Command]) -> Result<Vec<Reply>, Failure> {
        let left = |deadline: Instant| deadline.saturating_duration_since(Instant::now());
        let timeout = self
            .deadline
            .map_or(RESPONSE_TIMEOUT, left)
            .max(Duration::from_millis(1));
        let set = self.socket.set_read_timeout(Some(timeout));
        let replies = set.and_then(|()| self.client.pipeline(commands));
        replies.map_err(|error| disconnected(&self.host, &error))
    }

    /// Returns the reply to a command. Fails if it is an error.
    pub(super) fn call(&mut self, command: Command) -> Result<Reply, Failure> {
        match self.pipeline(&[command])?.pop().unwrap_or(Reply::Null) {
            Reply::Error(text) => {
                Err(unavailable(&self.host, &text).unwrap_or_else(|| rejection(&self.host, &text)))
            }
            reply => Ok(reply),
        }
    }

    /// Runs `INFO section`.
    pub(super) fn info(&mut self, section: &str) -> Result<Info, Failure> {
        Ok(match self.call(words(&format!("INFO {section}")))? {
            Reply::Bulk(text) => Info::parse(&String::from_utf8_lossy(&text)),
            _ => Info::parse(""),
        })
    }

    fn setting(&mut self, name: &str) -> Result<u64, Failure> {
        let reply = self.call(words(&format!("CONFIG GET {name}")));
        let reply =
            reply.map_err(|it| it.about(&format!("cannot read {name} for the cut-over"), None))?;
        let value = match &reply {
            Reply::Array(pair) => pair.get(1).and_then(text),
            _ => None,
        };
        value
            .and_then(|it| str::from_utf8(&it).ok()?.parse().ok())
            .ok_or_else(|| {
                let text = format!("the Redis server at {} has no setting {name}", self.host);
                Failure::new(Kind::Refused, "redis", text)
            })
    }

    /// Returns the settings that [`Source::fence`] will replace.
    pub(super) fn unfenced_settings(&mut self) -> Result<Fence, Failure> {
        Ok(Fence {
            host: self.host.clone(),
            min_replicas: self.setting("min-replicas-to-write")?,
            was_disabled: self.setting("min-replicas-max-lag")? == 0,
        })
    }

    /// Makes the source refuse writes with NOREPLICAS. CLIENT PAUSE would only delay them.
    pub(super) fn fence(&mut self, fence: &Fence) -> Result<(), Failure> {
        let lag = if fence.was_disabled {
            " min-replicas-max-lag 10"
        } else {
            ""
        };
        let command = format!("CONFIG SET min-replicas-to-write {FENCE_REPLICAS}{lag}");
        self.call(words(&command)).map(drop)
    }

    pub(super) fn is_fenced(&mut self) -> Result<bool, Failure> {
        Ok(self.setting("min-replicas-to-write")? == FENCE_REPLICAS
            && self.setting("min-replicas-max-lag")? > 0)
    }

    /// Restores the settings, unless someone else has lifted the fence.
    pub(super) fn unfence(&mut self, fence: &Fence) -> Result<(), Failure> {
        if self.setting("min-replicas-to-write")? == FENCE_REPLICAS {
            self.call(words(&fence.undo_command()))?;
        }
        Ok(())
    }

    /// Sends the command that restores the settings, without waiting. A frozen source that has yet
    /// to execute the fence then lifts it right afterwards.
    pub(super) fn send_unfence(&mut self, fence: &Fence) {
        // The caller confirms the result on a new connection.
        let _ = self.client.send(&encode(&[words(&fence.undo_command())]));
    }
}
