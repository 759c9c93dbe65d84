//! Applies the TLS configuration to the node's listeners, and reloads renewed certificates.

#[cfg(test)]
mod tests;

use std::sync::{Arc, Weak};
use std::time::Duration;

use rkv_config::Speaks;
use rkv_kv::Engine;
use rkv_messages::trouble::Cause;
use rkv_tls::gate::TlsGate;
use rkv_tls::server::{Certificates, Look};
use rkv_wire::tcp::Tls as PeerTls;

/// Interval between checks of the certificate files.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Returns the gate of a Redis or HTTP listener, or `None` if the listener does not use TLS.
pub(crate) fn gate(certificates: Option<&Arc<Certificates>>, speaks: Speaks) -> Option<TlsGate> {
    let certificates = certificates.filter(|_| speaks != Speaks::Off)?;
    Some(TlsGate::new(
        certificates.clone(),
        speaks == Speaks::Optional,
    ))
}

/// Returns the TLS settings for incoming and outgoing peer connections, or `None` if TLS is off.
pub(crate) fn peer_tls(
    certificates: Option<&Arc<Certificates>>,
    speaks: Speaks,
) -> Option<PeerTls> {
    let certificates = certificates.filter(|_| speaks != Speaks::Off)?;
    Some(PeerTls::Node {
        certificates: certificates.clone(),
        is_required: speaks == Speaks::Required,
    })
}

/// Reloads the certificates when their files change, and raises an alarm if they are invalid or
/// about to expire. Returns when the node is dropped.
pub(crate) async fn renew(certificates: Arc<Certificates>, engine: Weak<Engine>) {
    loop {
        tokio::time::sleep(RELOAD_INTERVAL).await;
        let looking = certificates.clone();
        let Ok(look) = tokio::task::spawn_blocking(move || looking.look()).await else {
            return;
        };
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let trouble = match look {
            Look::Refused(why) => Some((
                format!("{why}; the previous certificate stays in use"),
                "fix the files: they are reloaded within seconds, without a restart",
            )),
            Look::Renewed => {
                tracing::info!("reloaded the TLS certificate; new connections use it");
                None
            }
            Look::Same => None,
        };
        let ends = || {
            certificates
                .ends_soon()
                .map(|end| (end.to_string(), RENEW_REMEDY))
        };
        match trouble.or_else(ends) {
            Some((what, remedy)) => {
                if engine
                    .host()
                    .troubled(Cause::Certificate, what.clone(), remedy)
                {
                    tracing::warn!("{what}: {remedy}");
                }
            }
            None => drop(engine.host().recovered(Cause::Certificate)),
        }
    }
}

const RENEW_REMEDY: &str =
    "replace the certificate and key files: they are reloaded without a restart";
