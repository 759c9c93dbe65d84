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

/// How often the files are looked at.
const LOOK: Duration = Duration::from_secs(2);

/// Returns the gate of a Redis or HTTP listener, or `None` if the listener does not use TLS.
pub(crate) fn gate(certificates: Option<&Arc<Certificates>>, speaks: Speaks) -> Option<TlsGate> {
    let certificates = certificates.filter(|_| speaks != Speaks::Off)?;
    Some(TlsGate::new(
        certificates.clone(),
        speaks == Speaks::Optional,
    ))
}

/// How the peers' listener speaks, and how other nodes are dialled.
pub(crate) fn of_peers(
    certificates: Option<&Arc<Certificates>>,
    speaks: Speaks,
) -> Option<PeerTls> {
    let certificates = certificates.filter(|_| speaks != Speaks::Off)?;
    Some(PeerTls::Node {
        certificates: certificates.clone(),
        is_required: speaks == Speaks::Required,
    })
}

/// Uses new certificates as soon as their files are there, and tells what is wrong with them. Ends with the node.
pub(crate) async fn renew(certificates: Arc<Certificates>, engine: Weak<Engine>) {
    loop {
        tokio::time::sleep(LOOK).await;
        let looking = certificates.clone();
        let Ok(look) = tokio::task::spawn_blocking(move || looking.look()).await else {
            return;
        };
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let trouble = match look {
            Look::Refused(why) => Some((
                format!("{why}; the certificate before it stays in use"),
                "put it right: it is used within seconds, without a restart",
            )),
            Look::Renewed => {
                tracing::info!("new connections get the new certificate");
                None
            }
            Look::Same => None,
        };
        let ends = || certificates.ends_soon().map(|end| (end.to_string(), RENEW));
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

const RENEW: &str =
    "put a new certificate and key into their files: they are used without a restart";
