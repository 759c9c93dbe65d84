//! Serves the HTTP API, the health checks and the metrics.

use std::sync::Arc;

use rkv_backup::service::BackupService;
use rkv_http::{AllowedHosts, FaultsHandle, NodeParts, Timeouts};
pub(crate) use rkv_http::{Http, NodeState};
use rkv_redis::{RedisHandle, RedisMetrics};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::listeners::ListenerContext;
use crate::tls;

/// Adds the task of continuous backup to `tasks`. It also runs if the listener is disabled.
pub(crate) fn run_backup(
    context: &ListenerContext<'_>,
    tasks: &mut JoinSet<()>,
) -> Arc<BackupService> {
    let settings = context.config.backup.clone();
    let service = BackupService::new(settings, context.node, &context.settings.data_dir);
    let (running, mut stopped) = (service.clone().run(), context.stopped.clone());
    tasks.spawn(async move {
        tokio::select! {
            () = running => {}
            _ = stopped.wait_for(|stop| *stop) => {}
        }
    });
    service
}

/// Returns the API and the state that its health checks report. If there is a listener, adds its
/// tasks to `tasks`.
pub(crate) fn serve(
    listener: Option<TcpListener>,
    context: &ListenerContext<'_>,
    (redis, redis_handle): (RedisMetrics, RedisHandle),
    backup: Arc<BackupService>,
    tasks: &mut JoinSet<()>,
) -> (Arc<Http>, Arc<NodeState>) {
    let (config, node) = (context.config, context.node);
    let state = Arc::new(NodeState::default());
    let faults = context.faults.clone();
    let parts = NodeParts {
        backend: context.settings.backend_name().to_owned(),
        redis,
        redis_handle,
        strong: Some(node.strong().clone()),
        memory: config.memory_budget(),
        backup: Some(backup),
        compactor: Some(node.compactor().clone()),
        standby: Some(node.standby().clone()),
        scrubber: Some(node.scrubber().clone()),
        telemetry: Some(node.telemetry_peers().clone()),
        transport: Some(node.transport().clone()),
    };
    let http = Http::new(
        node.node_core().clone(),
        config.http_tokens(),
        faults.map(|switches| FaultsHandle::new(switches.links, switches.disk)),
        state.clone(),
        parts,
        Timeouts::default(),
    );
    let Some(listener) = listener else {
        return (http, state);
    };
    rkv_http::persist_backup_times(&http, &config.node.data_dir);
    rkv_http::serve_rdb_exports(&http, config.node.data_dir.clone());
    tasks.spawn(rkv_http::run_telemetry(
        http.clone(),
        context.stopped.clone(),
    ));
    let hosts = config.http_hosts();
    let router = rkv_http::router(
        http.clone(),
        hosts.map_or(AllowedHosts::Any, AllowedHosts::Only),
    );
    let mut stopped = context.stopped.clone();
    let node_core = node.node_core().clone();
    tasks.spawn(rkv_http::serve(
        listener,
        tls::gate(context.certificates, config.tls.speaks(config.tls.http)),
        router,
        Timeouts::default(),
        Arc::new(move || node_core.coordinator().has_just_stalled()),
        async move {
            let _ = stopped.wait_for(|stop| *stop).await;
        },
    ));
    (http, state)
}
