//! Reports the configuration values that should agree with the cluster.

use rkv_config::Config;
use rkv_kv::NodeCore;
use rkv_server::Settings;
use rkv_server::settings::drift;

/// Adds the values to the node's reports, and logs those that the ring overrides.
pub(crate) fn publish(config: &Config, settings: &Settings, node_core: &NodeCore) {
    let mut values = drift::values(settings);
    let events = config.redis.notify_keyspace_events.as_deref();
    let mut events: Vec<char> = events.unwrap_or_default().chars().collect();
    events.sort_unstable();
    let events = format!("{:?}", String::from_iter(events));
    values.insert("redis.notify_keyspace_events".to_owned(), events);
    if config.redis.is_standalone() {
        let mut names = config.sentinel.names.clone();
        names.sort_unstable();
        values.insert("sentinel.names".to_owned(), names.join(","));
    }
    let (url, retention_s) = (config.backup.url.as_deref(), config.backup.retention_s);
    values.insert("backup.url".to_owned(), url.unwrap_or("unset").to_owned());
    values.insert("backup.retention_s".to_owned(), retention_s.to_string());
    let mode = format!("{:?}", config.redis.mode).to_lowercase();
    values.insert("redis.mode".to_owned(), mode);
    if let Some(databases) = &config.redis.databases {
        values.insert("redis.databases".to_owned(), databases.join(","));
    }
    let request_bytes = config
        .limits
        .request_bytes
        .map_or("unset".to_owned(), |it| it.to_string());
    values.insert("limits.request_bytes".to_owned(), request_bytes);
    let view = node_core.view();
    for warning in drift::ignored_values(view.ring(), view.me(), &values) {
        tracing::warn!("{warning}");
    }
    node_core.host().status().set_settings_report(values);
}
