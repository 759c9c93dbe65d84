//! Applies a changed configuration to a running node.
//!
//! **Invariant:** a reload applies all of its changes or none. They outlast a restart within the
//! process, and a reload during such a restart is applied after it.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use rkv_config::Config;
use rkv_config::reload::Reload;
use rkv_http::{ReloadOutcome, Reloaded};
use rkv_kv::NodeCore;
use rkv_redis::UserChanges;
use rkv_server::keyring::Keyring;
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};
use tokio::time::timeout;

use crate::listeners::{Http, redis_config};
use crate::start::{ConfigSource, report_security_warnings};
use crate::tls::Certificates;

/// Timeout for reading the files, which may be on a network file system that hangs.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// The keys that a stored user can override.
const USER_KEYS: [&str; 3] = ["redis.password", "redis.secondary_password", "redis.users"];

/// Reloads the configuration of one node.
pub(crate) struct Reloader {
    source: ConfigSource,
    /// Held from reading the files until they are applied, so that older contents never win.
    in_progress: Mutex<()>,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The configuration in force, with the listen addresses as they were configured.
    config: Config,
    outcome: ReloadOutcome,
    /// `None` until the node has started.
    components: Option<Components>,
}

/// The parts of one run of the node that a reload changes. They do not keep its store open.
struct Components {
    node_core: Weak<NodeCore>,
    http: Weak<Http>,
    keyring: Keyring,
    certificates: Option<Arc<Certificates>>,
}

/// Holds back reloads while the node starts.
pub(crate) struct Paused {
    reloader: Arc<Reloader>,
    state: OwnedMutexGuard<State>,
}

impl Reloader {
    pub(crate) fn new(config: &Config, source: ConfigSource) -> Arc<Reloader> {
        let state = State {
            config: config.clone(),
            outcome: ReloadOutcome::default(),
            components: None,
        };
        Arc::new(Reloader {
            source,
            in_progress: Mutex::default(),
            state: Arc::new(Mutex::new(state)),
        })
    }

    /// Copies the results of earlier reloads into the `config` with which the node is to start.
    pub(crate) async fn pause(self: Arc<Self>, config: &mut Config) -> Paused {
        let state = self.state.clone().lock_owned().await;
        config.adopt_reloadable(&state.config);
        Paused {
            reloader: self,
            state,
        }
    }

    /// Reads the configuration again, applies it and logs the result. `cause` names the trigger.
    /// The reload completes even if the caller stops waiting.
    pub(crate) async fn reload(self: Arc<Self>, cause: &'static str) -> Result<Reloaded, String> {
        let task = tokio::spawn(async move {
            let _in_progress = self.in_progress.lock().await;
            let result = self.read_and_apply().await;
            let mut state = self.state.lock().await;
            state.outcome.failure = result.as_ref().err().cloned();
            state.publish();
            log(cause, &result);
            result
        });
        task.await.map_err(|error| error.to_string())?
    }

    async fn read_and_apply(&self) -> Result<Reloaded, String> {
        let load = self.source.load.clone();
        let loaded = read_files(move || load()).await?;
        let loaded = loaded.map_err(|error| error.0.join("; "))?;
        let mut state = self.state.lock().await;
        let restart_obstacles = state.config.restart_obstacles(&loaded.config);
        let reload = state.config.plan_reload(loaded);
        let Reload {
            config,
            mut applied,
            needs_restart,
            mut warnings,
        } = reload.map_err(|error| error.0.join("; "))?;
        if let Some(components) = &state.components {
            components.check_peers(&config).await?;
        }
        // This is the last step that can fail.
        let certificates = state
            .components
            .as_ref()
            .and_then(|it| it.certificates.clone());
        let has_new_certificates = match certificates {
            Some(certificates) => {
                let result = read_files(move || certificates.reload()).await?;
                result.map_err(|error| error.to_string())?
            }
            None => false,
        };
        match self.source.apply_to_process {
            Some(apply) => apply(&config),
            None => applied.retain(|key| *key != "log.level"),
        }
        let needs_restart = Vec::from_iter(needs_restart.into_iter().map(str::to_owned));
        state.outcome.needs_restart = needs_restart.clone();
        state.outcome.warnings = restart_obstacles;
        let components = state.components.as_ref();
        let user_changes = components.map_or_else(UserChanges::default, |it| it.apply(&config));
        if !user_changes.has_effect && !user_changes.warnings.is_empty() {
            applied.retain(|key| !USER_KEYS.contains(key));
        }
        warnings.extend(user_changes.warnings);
        state.config = config;
        Ok(Reloaded {
            ok: true,
            node: state.config.node.name.clone(),
            applied: applied.into_iter().map(str::to_owned).collect(),
            certificates: has_new_certificates,
            needs_restart,
            warnings,
        })
    }
}

impl State {
    /// Makes the node report this configuration, and the outcome of the last reload.
    fn publish(&self) {
        if let Some(http) = self.components.as_ref().and_then(|it| it.http.upgrade()) {
            http.set_configuration(self.config.clone(), self.outcome.clone());
        }
    }
}

impl Paused {
    /// Directs reloads to the run of the node that has just started.
    pub(crate) fn resume(
        mut self,
        node_core: &Arc<NodeCore>,
        http: &Arc<Http>,
        keyring: Keyring,
        certificates: Option<Arc<Certificates>>,
    ) {
        self.state.components = Some(Components {
            node_core: Arc::downgrade(node_core),
            http: Arc::downgrade(http),
            keyring,
            certificates,
        });
        self.state.publish();
        let reloader = self.reloader;
        http.on_reload(Box::new(move || reloader.clone().reload("HTTP").boxed()));
    }
}

impl Components {
    /// Fails if the secrets of `config` would cut this node off from another.
    async fn check_peers(&self, config: &Config) -> Result<(), String> {
        let transport = self.http.upgrade().and_then(|http| http.transport());
        let view = self.node_core.upgrade().map(|node_core| node_core.view());
        match transport.zip(view) {
            Some((transport, view)) => config.keyring().check_peers(&transport, &view).await,
            None => Ok(()),
        }
    }

    fn apply(&self, config: &Config) -> UserChanges {
        let (Some(node_core), Some(http)) = (self.node_core.upgrade(), self.http.upgrade()) else {
            return UserChanges::default();
        };
        // A new user needs its rules before the peer listener admits it.
        let user_changes = http.redis_handle().reconfigure(redis_config(config));
        self.keyring.replace(&config.keyring());
        http.set_tokens(config.http_tokens());
        let bytes_per_s = config.transfers.bytes_per_s.unwrap_or(0);
        node_core.host().transfer_budget().set_rate(bytes_per_s);
        node_core.host().set_min_share(config.background.min_share);
        report_security_warnings(config, &node_core);
        user_changes
    }
}

/// Runs `read` on a thread of its own. The runtime would wait at exit for a blocked thread of its
/// pool.
async fn read_files<T: Send + 'static>(
    read: impl FnOnce() -> T + Send + 'static,
) -> Result<T, String> {
    let (sender, receiver) = oneshot::channel();
    let thread = std::thread::Builder::new().name("rkv-reload".to_owned());
    let spawned = thread.spawn(move || drop(sender.send(read())));
    spawned.map_err(|error| format!("cannot start a thread: {error}"))?;
    let result = timeout(READ_TIMEOUT, receiver)
        .await
        .ok()
        .and_then(Result::ok);
    result.ok_or_else(|| format!("the files were not read within {READ_TIMEOUT:?}"))
}

fn log(cause: &str, result: &Result<Reloaded, String>) {
    let reloaded = match result {
        Ok(reloaded) => reloaded,
        Err(reason) => {
            tracing::error!(
                %cause,
                "failed to reload the configuration; nothing has changed: {reason}"
            );
            return;
        }
    };
    let mut applied = reloaded.applied.clone();
    applied.extend(reloaded.certificates.then(|| "the TLS files".to_owned()));
    match applied.is_empty() {
        true => tracing::info!(%cause, "reloaded the configuration; nothing to apply"),
        false => {
            tracing::info!(%cause, "reloaded the configuration; applied {}", applied.join(", "))
        }
    }
    if !reloaded.needs_restart.is_empty() {
        let keys = reloaded.needs_restart.join(", ");
        tracing::warn!("these changed keys take effect only after a restart: {keys}");
    }
    for warning in &reloaded.warnings {
        tracing::warn!("{warning}");
    }
}
