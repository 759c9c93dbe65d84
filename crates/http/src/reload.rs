//! Reloads the configuration, and replaces the listener's tokens.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use futures::future::BoxFuture;
pub use rkv_api::configuration::Reloaded;
use rkv_redis::RedisHandle;
use rkv_wire::tcp::TcpTransport;

use crate::Http;
use crate::error::ApiError;

/// Reloads the configuration. Fails with the reason, and has then changed nothing.
pub type ReloadHandler =
    Box<dyn Fn() -> BoxFuture<'static, Result<Reloaded, String>> + Send + Sync>;

impl Http {
    /// Registers the function that reloads the configuration. Only the first call has an effect.
    pub fn on_reload(&self, handler: ReloadHandler) {
        self.reload.get_or_init(|| handler);
    }

    /// Replaces the accepted tokens. Without any, requests need none.
    pub fn set_tokens(&self, tokens: Vec<String>) {
        self.authenticator.set_tokens(tokens);
    }

    /// Returns the connections to the other members.
    #[doc(hidden)]
    pub fn transport(&self) -> Option<Arc<TcpTransport>> {
        self.parts.transport.clone()
    }

    /// Returns the handle of the node's Redis front end.
    pub fn redis_handle(&self) -> &RedisHandle {
        &self.parts.redis_handle
    }
}

/// `POST /v1/config/reload`
pub(crate) async fn reload(State(http): State<Arc<Http>>) -> Result<Json<Reloaded>, ApiError> {
    let handler = http.reload.get();
    let handler =
        handler.ok_or_else(|| ApiError::busy("starting", "the node is still starting"))?;
    handler().await.map(Json).map_err(|reason| {
        let message =
            format!("the configuration was not reloaded, and nothing has changed: {reason}");
        ApiError::refused("bad_config", message)
    })
}
