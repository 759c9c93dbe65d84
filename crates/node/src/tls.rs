//! Applies the TLS configuration to the node's listeners, and reloads renewed certificates.

#[cfg(all(test, feature = "cli"))]
mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use rkv_config::{Config, TlsMode};
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_tls::gate::TlsGate;
pub(crate) use rkv_tls::server::Certificates;
use rkv_tls::server::Reload;
use rkv_wire::tcp::Tls as PeerTls;

use crate::error::NodeError;

/// Interval between checks of the certificate files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Loads the certificates. Returns `None` if TLS is not configured.
pub(crate) fn load(config: &Config) -> Result<Option<Arc<Certificates>>, NodeError> {
    let certificates = config.certificates().map_err(NodeError::config)?;
    Ok(certificates.map(Arc::new))
}

/// Fails if the certificate is unusable. Returns a warning if other nodes would reject it, or if it
/// has expired or expires soon.
pub(crate) fn check(config: &Config) -> Result<Option<String>, NodeError> {
    config.judge_certificate().map_err(NodeError::config)
}

/// Returns the gate of a Redis or HTTP listener, or `None` if the listener does not use TLS.
pub(crate) fn gate(certificates: Option<&Arc<Certificates>>, speaks: TlsMode) -> Option<TlsGate> {
    let certificates = certificates.filter(|_| speaks != TlsMode::Off)?;
    Some(TlsGate::new(
        certificates.clone(),
        speaks == TlsMode::Optional,
    ))
}

/// Returns the TLS settings for incoming and outgoing peer connections, or `None` if TLS is off.
pub(crate) fn peer_tls(
    certificates: Option<&Arc<Certificates>>,
    speaks: TlsMode,
) -> Option<PeerTls> {
    let certificates = certificates.filter(|_| speaks != TlsMode::Off)?;
    Some(PeerTls::Node {
        certificates: certificates.clone(),
        is_required: speaks == TlsMode::Required,
    })
}

/// Reloads the certificates when their files change, and raises an alarm if they are invalid or
/// about to expire. Returns when the node is dropped.
pub(crate) async fn renew(certificates: Arc<Certificates>, node_core: Weak<NodeCore>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let looking = certificates.clone();
        let Ok(look) = tokio::task::spawn_blocking(move || looking.look()).await else {
            return;
        };
        let Some(node_core) = node_core.upgrade() else {
            return;
        };
        node_core
            .host()
            .status()
            .set_certificate_expiry(certificates.expiry_s());
        let trouble = match look {
            Reload::Refused(error) => Some((
                format!("{error}; the previous certificate stays in use"),
                "fix the files: they are reloaded within seconds, without a restart",
            )),
            Reload::Renewed => {
                tracing::info!("reloaded the TLS certificate; new connections use it");
                None
            }
            Reload::Same => None,
        };
        let warning = || Some((certificates.warning()?.to_string(), RENEW_REMEDY));
        match trouble.or_else(warning) {
            Some((problem, remedy)) => {
                if node_core
                    .host()
                    .alarms()
                    .raise(AlarmKind::Certificate, problem.clone(), remedy)
                {
                    tracing::warn!("{problem}: {remedy}");
                }
            }
            None => drop(node_core.host().alarms().clear(AlarmKind::Certificate)),
        }
    }
}

const RENEW_REMEDY: &str = "replace the files: they are reloaded without a restart";
