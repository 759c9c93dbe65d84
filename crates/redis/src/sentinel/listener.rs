//! Accepts Sentinel connections, and drives each one request at a time.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rkv_resp::{Limits, Reply, RequestParser};
use rkv_tls::gate::Accepted;
use rkv_wire::client_sockets::SocketPermit;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};

use super::Sentinel;
use super::replies::SWITCH_MASTER;
use super::session::Session;
use crate::net::socket::{ACCEPT_RETRY_DELAY, reject, set_socket_options};
use crate::net::tls::reject_plaintext;
use crate::server::Server;

/// The limits on a request. Sentinel commands are short.
const LIMITS: Limits = Limits {
    max_args: 128,
    ..Limits::UNAUTHENTICATED
};
/// Replies are written once they exceed this size, even if more requests are buffered.
const OUTPUT_BYTES: usize = 16 << 10;
/// The size of a read.
const READ_BYTES: usize = 1024;
/// How long `+switch-master` is held back. Questions that have waited for a master are answered when
/// it is known, and ioredis stops reconnecting for good if the event arrives during its questions.
const SWITCH_DELAY: Duration = Duration::from_millis(250);

/// Serves the Sentinel's listener, if it has one, until the future is dropped.
///
/// A node without a majority closes its connections without a reply. That is the one signal upon
/// which every client asks the next Sentinel.
pub(super) async fn serve(server: &Arc<Server>, sentinel: &Arc<Sentinel>) {
    let Some(listener) = sentinel.listener.lock().take() else {
        return;
    };
    let mut is_cut_off = sentinel.is_cut_off.subscribe();
    let (mut connections, mut last_id) = (JoinSet::new(), 0);
    loop {
        tokio::select! {
            biased;
            Ok(()) = is_cut_off.changed() => connections.abort_all(),
            Some(_) = connections.join_next() => {}
            accepted = server.user_replication.after_users(listener.accept()) => match accepted {
                Ok(_) if *is_cut_off.borrow() || !server.user_replication.has_users() => {}
                Ok((stream, _)) => match SocketPermit::try_acquire() {
                    Some(permit) if connections.len() < server.clients.limit() => {
                        last_id += 1;
                        let run = open(stream, permit, server.clone(), sentinel.clone(), last_id);
                        connections.spawn(run);
                    }
                    _ => reject(stream, server.rejection()),
                },
                Err(error) => {
                    tracing::warn!("failed to accept a Sentinel connection: {error}; retrying");
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            },
        }
    }
}

/// Negotiates TLS as the Redis listener does, and runs the connection.
async fn open(
    stream: TcpStream,
    _permit: SocketPermit,
    server: Arc<Server>,
    sentinel: Arc<Sentinel>,
    id: i64,
) -> io::Result<()> {
    set_socket_options(&stream)?;
    let timeouts = &server.config.patience;
    let connection = Connection {
        auth_deadline: Instant::now() + timeouts.auth,
        write_timeout: timeouts.slow,
        session: Session::new(
            server.clone(),
            sentinel.clone(),
            id,
            stream.peer_addr()?.ip(),
        ),
        sentinel,
    };
    let accepted = match &server.config.door {
        None => Some(Accepted::Plain(stream)),
        Some(gate) if connection.session.is_authenticated() => gate.open(stream).await,
        Some(gate) => timeout_at(connection.auth_deadline, gate.open(stream)).await?,
    };
    match accepted {
        Some(Accepted::Plain(stream)) => connection.run(stream).await,
        Some(Accepted::Tls(stream)) => connection.run(stream).await,
        Some(Accepted::PlainRejected(stream)) => {
            reject_plaintext(stream).await;
            Ok(())
        }
        None => Ok(()),
    }
}

struct Connection {
    session: Session,
    sentinel: Arc<Sentinel>,
    auth_deadline: Instant,
    write_timeout: Duration,
}

impl Connection {
    async fn run(mut self, mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
        let mut events = self.sentinel.events.subscribe();
        let mut user_changes = self.session.user_changes();
        let mut parser = RequestParser::new(LIMITS);
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        loop {
            let is_drained = self.execute(&mut parser, &mut input, &mut output).await;
            let write = async {
                stream.write_all_buf(&mut output).await?;
                match self.session.has_quit {
                    true => stream.shutdown().await,
                    false => stream.flush().await,
                }
            };
            timeout(self.write_timeout, write).await??;
            if self.session.has_quit {
                return Ok(());
            } else if !is_drained {
                tokio::task::yield_now().await;
                continue;
            }
            input.reserve(READ_BYTES);
            tokio::select! {
                biased;
                () = sleep_until(self.auth_deadline), if !self.session.is_authenticated() => {
                    return Ok(());
                }
                Ok(()) = user_changes.changed() => {}
                // A client that has missed events must reconnect and ask for the master.
                event = events.recv() => {
                    let event = event.map_err(io::Error::other)?;
                    let is_switch = event.0 == SWITCH_MASTER;
                    self.session.deliver(event, &mut output);
                    if is_switch && !output.is_empty() {
                        sleep(SWITCH_DELAY).await;
                        // The events for the master's other names have waited just as long.
                        for _ in 0..events.len() {
                            let event = events.recv().await.map_err(io::Error::other)?;
                            self.session.deliver(event, &mut output);
                        }
                    }
                }
                read = stream.read_buf(&mut input) => if read? == 0 {
                    return Ok(());
                },
            }
        }
    }

    /// Executes buffered requests until the output is full. Returns whether none is left.
    async fn execute(
        &mut self,
        parser: &mut RequestParser,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> bool {
        self.session.follow_user();
        while output.len() < OUTPUT_BYTES && !self.session.has_quit {
            let reply = match parser.next(input) {
                Ok(None) => return true,
                Ok(Some(request)) => {
                    let result = self.session.execute(&request.args).await;
                    self.session.follow_user();
                    result.unwrap_or_else(Reply::from)
                }
                Err(error) => {
                    self.session.has_quit = true;
                    error.reply()
                }
            };
            reply.write(self.session.protocol, output);
        }
        false
    }
}
