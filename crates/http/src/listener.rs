//! Accepts HTTP connections and closes slow ones.
//!
//! The number of connections is limited. A further client closes the oldest ones, each after its
//! current response, so that idle connections cannot block a health check. A client that is too slow
//! to send its request or read the response is disconnected.
//!
//! `admission` applies the limit, and `stream` times out writes and drops abandoned requests.
//! `hosts` and `auth` check the `Host` header and the token. `unread_body` deals with a request body
//! that no handler reads.

mod admission;
pub(crate) mod auth;
pub(crate) mod hosts;
pub(crate) mod stream;
pub(crate) mod unread_body;

use std::future::Future;
use std::net::SocketAddr;
use std::pin::pin;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::task::JoinSet;

use super::error::ApiError;
use super::listener::stream::{StallCheck, Stream};
use admission::{Admission, Admitted};
use rkv_kv::Caller;
use rkv_server::caller;
use rkv_storage::file_budget::FileBudget;
use rkv_tls::gate::{Accepted, TlsGate};

/// Maximum size of a connection's read and write buffers.
const MAX_BUFFER_BYTES: usize = 64 << 10;
/// Pause after a failed accept, which usually means that the system is short of a resource.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Timeouts for slow clients.
#[derive(Debug, Clone, Copy)]
pub struct Timeouts {
    /// Time from the start of the connection, or the previous response, to the end of the request
    /// headers. Also the idle timeout.
    pub headers: Duration,
    /// Time from the end of the headers to the end of the body.
    pub body: Duration,
    /// Time for which writing a response may make no progress.
    pub answer: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts {
            headers: Duration::from_secs(30),
            body: Duration::from_secs(60),
            answer: Duration::from_secs(30),
        }
    }
}

/// Serves `router` until `shutdown` completes, then waits for in-flight requests, each of which has
/// its own timeout. With a `door`, clients connect over TLS.
pub async fn serve(
    listener: TcpListener,
    tls: Option<TlsGate>,
    router: Router,
    timeouts: Timeouts,
    has_just_stalled: StallCheck,
    shutdown: impl Future<Output = ()> + Send + 'static,
) {
    let mut admission = Admission::new(FileBudget::current().http_sockets);
    let mut connections = JoinSet::new();
    let mut shutdown = pin!(shutdown);
    loop {
        tokio::select! {
            () = &mut shutdown => break,
            (stream, address, (permit, stopped)) = accept(&listener, &mut admission) => {
                while connections.try_join_next().is_some() {}
                let (tls, router) = (tls.clone(), router.clone());
                let context = ConnectionContext {
                    timeouts,
                    has_just_stalled: has_just_stalled.clone(),
                    stopped,
                };
                let connection = serve_connection(stream, permit, tls, router, context);
                connections.spawn(caller::scope(Caller::Http(address), connection));
            }
        }
    }
    drop(listener);
    admission.close_all();
    while connections.join_next().await.is_some() {}
}

async fn accept(
    listener: &TcpListener,
    admission: &mut Admission,
) -> (TcpStream, SocketAddr, Admitted) {
    loop {
        match listener.accept().await {
            Ok((stream, address)) => return (stream, address, admission.admit().await),
            Err(error) => {
                tracing::warn!(target: "rkv_node::http::listener", "failed to accept an HTTP connection: {error}; retrying");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// The settings and signals of one connection.
struct ConnectionContext {
    timeouts: Timeouts,
    has_just_stalled: StallCheck,
    stopped: watch::Receiver<bool>,
}

/// Performs the TLS handshake, if configured, and serves the connection.
async fn serve_connection(
    stream: TcpStream,
    _permit: OwnedSemaphorePermit,
    tls: Option<TlsGate>,
    router: Router,
    mut context: ConnectionContext,
) {
    // Responses are small, so Nagle's algorithm would only delay them. A failure is harmless.
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else {
        return serve_http(stream, |socket| socket, router, context).await;
    };
    let caller = tokio::select! {
        caller = tokio::time::timeout(context.timeouts.headers, tls.open(stream)) => caller,
        () = async { drop(context.stopped.wait_for(|stop| *stop).await) } => return,
    };
    match caller {
        Ok(Some(Accepted::Tls(stream))) => {
            serve_http(stream, |tls| tls.get_ref().0, router, context).await
        }
        Ok(Some(Accepted::Plain(stream))) => {
            serve_http(stream, |socket| socket, router, context).await
        }
        Ok(Some(Accepted::PlainRejected(stream))) => {
            let reject = async || {
                let message = "this port requires TLS: write https:// instead of http://";
                ApiError::usage("tls", message)
            };
            serve_http(
                stream,
                |socket| socket,
                Router::new().fallback(reject),
                context,
            )
            .await;
        }
        Ok(None) | Err(_) => {}
    }
}

/// Serves the requests of one connection.
async fn serve_http<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    socket_of: fn(&S) -> &TcpStream,
    router: Router,
    context: ConnectionContext,
) {
    let ConnectionContext {
        timeouts,
        has_just_stalled,
        mut stopped,
    } = context;
    let stream = TokioIo::new(Stream::new(
        stream,
        socket_of,
        has_just_stalled,
        timeouts.answer,
    ));
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(timeouts.headers)
        .max_buf_size(MAX_BUFFER_BYTES)
        .serve_connection(stream, TowerToHyperService::new(router));
    let mut connection = pin!(connection);
    let result = tokio::select! {
        result = connection.as_mut() => result,
        // Drop the returned guard, so that it is not held across an await.
        () = async { drop(stopped.wait_for(|stop| *stop).await) } => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = result {
        tracing::debug!(target: "rkv_node::http::listener", "HTTP connection closed with an error: {error}");
    }
}
