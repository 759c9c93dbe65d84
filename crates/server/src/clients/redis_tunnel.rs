//! Passes the tunnelled Redis connections of Rust clients to the Redis front end, if the node has
//! one. [`rkv_messages::tunnel`] describes the protocol.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::request::{Remedy, Reply, Request};
use rkv_messages::tunnel::{NO_REDIS, TUNNEL_SERVICE, TunnelRequest, TunnelState};
use rkv_ring::NodeName;
use rkv_wire::handshake::PeerInfo;

use crate::reply::{self, Done};

/// The part of the Redis front end that serves tunnels. Its methods must not block.
pub trait TunnelHandler: Send + Sync {
    /// Handles a request, and calls its `done` exactly once.
    fn request(self: Arc<Self>, call: TunnelCall);

    /// Closes the tunnels of a client whose connection has closed.
    fn disconnected(&self, client: &NodeName);

    /// Starts closing the tunnels that wait indefinitely, because the node is shutting down.
    fn drain(&self);
}

/// A client's request about a tunnel.
pub struct TunnelCall {
    /// The name of the client's connection.
    pub client: NodeName,
    /// The ACL user that the client has logged in as. `None` if it has full access to the data.
    pub user: Option<Arc<str>>,
    /// The request.
    pub request: TunnelRequest,
    /// Input for the Redis connection.
    pub input: Bytes,
    /// How long to wait for output.
    pub wait: Duration,
    /// Receives the result.
    pub done: TunnelDone,
}

/// A callback that receives the state of a tunnel and its output.
pub type TunnelDone = Box<dyn FnOnce(Result<(TunnelState, Bytes), TunnelError>) + Send>;

/// The rejection of a request. Its input was not executed.
#[derive(Debug)]
pub struct TunnelError {
    /// What the client should do next.
    pub remedy: Remedy,
    /// A machine-readable reason.
    pub reason: &'static str,
    /// A human-readable message.
    pub text: String,
}

/// Returns the command of a request for a tunnel that is already open, or `None` for any other
/// request.
pub(super) fn continuation(request: &Request) -> Option<&Bytes> {
    let Request::Custom {
        service, command, ..
    } = request
    else {
        return None;
    };
    let is_continuation = service == TUNNEL_SERVICE
        && matches!(
            rkv_ring::msgpack::from_slice(command),
            Ok(TunnelRequest::Exchange { .. } | TunnelRequest::Close { .. })
        );
    is_continuation.then_some(command)
}

/// Starts a request, given its encoded command and its input. `done` is called exactly once.
pub(super) fn begin(
    node_core: &NodeCore,
    handler: Option<Arc<dyn TunnelHandler>>,
    from: &PeerInfo,
    (command, input): (&[u8], Bytes),
    within_ms: u32,
    done: Done,
) {
    let Ok(request) = rkv_ring::msgpack::from_slice(command) else {
        let text = "this node does not support this Redis request";
        return done(reply::usage("bad_command", text), Bytes::new());
    };
    let Some(handler) = handler else {
        // The front end starts just after the peer listener, and another node may have one.
        let text = "this node runs without the Redis front end, so it cannot execute Redis \
                    commands or subscriptions";
        let absent = reply::error(Remedy::Again, "refused", NO_REDIS, text);
        return done(absent, Bytes::new());
    };
    let mut reply = reply::executed_here(node_core);
    let done: TunnelDone = Box::new(move |result| match result {
        Ok((state, output)) => {
            if let Reply::Custom {
                answer: encoded, ..
            } = &mut reply
            {
                *encoded = rmp_serde::to_vec_named(&state).unwrap_or_default().into();
            }
            done(reply, output);
        }
        Err(error) => {
            let rejection = reply::error(error.remedy, "refused", error.reason, error.text);
            done(rejection, Bytes::new());
        }
    });
    handler.request(TunnelCall {
        client: from.name.clone(),
        user: from.user.clone(),
        request,
        input,
        wait: Duration::from_millis(within_ms.into()),
        done,
    });
}
