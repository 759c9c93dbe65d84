//! Shows who uses each secret, on all listeners of all members.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::secrets::{ClusterSecrets, NodeSecrets, SecretHolder, SecretUse};
use rkv_redis::RedisData;
use rkv_wire::listener_logins::ListenerLogins;
use rkv_wire::secret_usage::{REMOVED, SecretNames};

use super::PeerMessage;
use crate::Http;
use crate::error::ApiError;

/// Maximum number of holders that a member reports for one secret.
const MAX_HOLDERS: usize = 100;

/// The listeners of this node.
pub(crate) struct Listeners<'a> {
    http: &'a Http,
    redis: Option<RedisData>,
}

impl<'a> Listeners<'a> {
    pub(crate) fn of(http: &'a Http) -> Listeners<'a> {
        let redis = http.parts.redis_handle.data();
        Listeners { http, redis }
    }

    pub(crate) fn logins(&self) -> impl Iterator<Item = &ListenerLogins> {
        let peer = self.http.parts.transport.iter().map(|it| it.logins());
        let redis = self.redis.iter().map(RedisData::logins);
        peer.chain(redis).chain([&self.http.authenticator.logins])
    }

    /// Returns the names of the secrets that any listener accepts.
    pub(crate) fn secret_names(&self) -> SecretNames {
        let mut names = self.http.authenticator.token_names();
        names.extend(self.redis.iter().flat_map(RedisData::password_names));
        if let Some(transport) = &self.http.parts.transport {
            names.extend(SecretNames::clone(&transport.secrets().names()));
        }
        names
    }
}

/// Returns the use of this node's secrets.
pub(crate) fn local_secrets(http: &Http) -> NodeSecrets {
    let listeners = Listeners::of(http);
    let vitals = http.node_core.host().report().vitals;
    NodeSecrets {
        recorded_ms: vitals.map_or(0, |vitals| vitals.up_ms),
        secrets: uses_by_name(listeners.logins(), &listeners.secret_names()),
    }
}

/// Returns the use of each named secret, and the connections that outlive a removed one.
fn uses_by_name<'a>(
    listeners: impl Iterator<Item = &'a ListenerLogins>,
    names: &SecretNames,
) -> BTreeMap<String, SecretUse> {
    let unused = |name: &String| (name.clone(), SecretUse::default());
    let mut secrets: BTreeMap<_, _> = names.values().map(unused).collect();
    for logins in listeners {
        for used in logins.usage.uses() {
            let name = match names.get(&used.secret) {
                Some(name) => name,
                None if used.connections > 0 => REMOVED,
                None => continue,
            };
            let secret = secrets.entry(name.to_owned()).or_default();
            secret.holders.push(SecretHolder {
                listener: logins.throttle.listener().to_owned(),
                address: used.holder.address.to_string(),
                name: used.holder.name,
                connections: used.connections,
                last_login_ago_ms: used.last_login.elapsed().as_millis() as u64,
            });
        }
    }
    for SecretUse { holders, omitted } in secrets.values_mut() {
        holders.sort_by_key(|it| (it.connections == 0, it.last_login_ago_ms));
        *omitted = holders.len().saturating_sub(MAX_HOLDERS);
        holders.truncate(MAX_HOLDERS);
    }
    secrets
}

/// `GET /v1/config/secrets`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<ClusterSecrets>, ApiError> {
    let request = |id| PeerMessage::GetSecrets { id };
    let mut nodes = http.telemetry.secrets.ask_peers(&http, request).await?;
    let view = http.node_core.view();
    nodes.insert(view.me().clone(), local_secrets(&http));
    let members = view.ring().members.keys();
    let missing = members.filter(|node| !nodes.contains_key(*node));
    Ok(Json(ClusterSecrets {
        missing: missing.map(ToString::to_string).collect(),
        nodes: nodes
            .into_iter()
            .map(|(node, secrets)| (node.to_string(), secrets))
            .collect(),
    }))
}
