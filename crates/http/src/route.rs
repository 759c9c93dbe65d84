//! axum's `get`, `post` and `delete`, for handlers whose types are erased first.
//!
//! axum wraps each handler in a dozen generic types, and for each of them the compiler proves again
//! that the whole node is `Send`. A single handler type saves a third of the build.

use std::sync::Arc;

use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::MethodRouter;
use futures::future::BoxFuture;

use super::Http;

type State = Arc<Http>;
type ResponseFuture = BoxFuture<'static, Response>;

pub(crate) fn get<T: 'static>(handler: impl Handler<T, State>) -> MethodRouter<State> {
    axum::routing::get(ErasedHandler::new(handler))
}

pub(crate) fn post<T: 'static>(handler: impl Handler<T, State>) -> MethodRouter<State> {
    axum::routing::post(ErasedHandler::new(handler))
}

pub(crate) fn delete<T: 'static>(handler: impl Handler<T, State>) -> MethodRouter<State> {
    axum::routing::delete(ErasedHandler::new(handler))
}

#[derive(Clone)]
struct ErasedHandler(Arc<dyn Fn(Request, State) -> ResponseFuture + Send + Sync>);

impl ErasedHandler {
    fn new<T>(handler: impl Handler<T, State>) -> ErasedHandler {
        ErasedHandler(Arc::new(move |request, state| {
            Box::pin(handler.clone().call(request, state))
        }))
    }
}

impl Handler<(), State> for ErasedHandler {
    type Future = ResponseFuture;

    fn call(self, request: Request, state: State) -> ResponseFuture {
        (self.0)(request, state)
    }
}
