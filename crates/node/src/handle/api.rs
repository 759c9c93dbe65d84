//! Calls the HTTP API of an embedded node in memory.

use std::sync::Arc;

use rkv_http::Http;
use rkv_http::local::{self, Failure};

use crate::error::NodeError;
use crate::handle::NodeHandle;
use crate::supervisor::State;

/// # Administration
///
/// These methods require the Cargo feature `http`, but neither the listener nor `http.token`.
impl NodeHandle {
    /// Checks that every partition keeps a quorum, and every Raft group a majority, without this
    /// node, as `rkv cluster can-stop` does. Fails with [`NodeError::CannotStop`] otherwise.
    pub async fn can_stop(&self) -> Result<(), NodeError> {
        match self.with_api(false, local::stop_obstacle).await? {
            Some(reason) => Err(NodeError::CannotStop(reason)),
            None => Ok(()),
        }
    }

    /// Sends a query to the HTTP API, on which the command line is built, and returns the body of
    /// the response. `rel/HTTP.md` lists the routes and their JSON.
    ///
    /// ```no_run
    /// # async fn run(node: rkv_node::NodeHandle) -> Result<(), rkv_node::NodeError> {
    /// let metrics = node.api_get("/metrics").await?;
    /// let transfers = node.api_get("/v1/cluster/transfers").await?;
    /// node.api_post("/v1/keyspaces/drop", r#"{"name": "carts"}"#).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// An error response, or a response that is not text of at most 64 MiB, becomes
    /// [`NodeError::Api`]. The dashboard's history is recorded only while the listener is on.
    pub async fn api_get(&self, path: &str) -> Result<String, NodeError> {
        self.with_api(false, |api| local::call(api, path, None))
            .await
    }

    /// Like [`api_get`](NodeHandle::api_get), for an action with a JSON body.
    pub async fn api_post(&self, path: &str, json: impl Into<String>) -> Result<String, NodeError> {
        let body = Some(json.into());
        self.with_api(true, |api| local::call(api, path, body))
            .await
    }

    /// Fails if the transfers of `plan` would fill a member's disk, or leave a service's entries behind.
    pub(super) async fn check_plan(&self, plan: rkv_ring::Plan) -> Result<(), NodeError> {
        self.with_api(false, |api| local::check_plan(api, plan))
            .await
    }

    /// Runs `call` until the node begins to stop, because the API keeps the store open.
    async fn with_api<T, F>(
        &self,
        is_action: bool,
        call: impl FnOnce(Arc<Http>) -> F,
    ) -> Result<T, NodeError>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut state = self.supervisor.state.clone();
        let api = match &*state.borrow_and_update() {
            State::Running(_, _, api) => api.upgrade(),
            State::Stopping { .. } | State::Stopped(_) => None,
        };
        let response = call(api.ok_or(NodeError::NotRunning)?);
        let result = tokio::select! {
            result = response => result,
            _ = state.changed() => Err(Failure {
                reason: "stopping".to_owned(),
                message: "the node began to stop during the request".to_owned(),
                maybe_applied: is_action,
            }),
        };
        result.map_err(|failure| NodeError::Api {
            reason: failure.reason,
            message: failure.message,
            maybe_applied: failure.maybe_applied,
        })
    }
}
