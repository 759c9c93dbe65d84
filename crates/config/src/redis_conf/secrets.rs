//! Protects the HTTP and peer listeners, to which the restrictions of Redis do not apply.

use rkv_server::data_dir::identity::random;

use super::converter::Converter;
use crate::keys::OFF;

/// The keys that keep a local process from sending some command to the Redis listener.
const RESTRICTIONS: [&str; 3] = ["redis.password", "redis.users", "tls.auth_clients"];
const SECRETS: [&str; 3] = ["http.token", "cluster.secret", "cluster.client_secret"];

/// Generates the secrets, unless the converted Redis listener is open to all local processes.
pub(super) fn convert(converter: &mut Converter) -> Result<(), String> {
    let has_no_port = converter.get("listen.redis") == Some(&OFF.into());
    if !has_no_port && RESTRICTIONS.iter().all(|key| converter.get(key).is_none()) {
        return Ok(());
    }
    for key in SECRETS {
        let secret = random().map_err(|error| format!("failed to generate {key}: {error}"))?;
        converter.set(key, format!("{secret:032x}"));
    }
    converter.add_note(
        "random values of http.token, cluster.secret and cluster.client_secret protect the HTTP and \
         peer listeners: give all nodes the same ones, and set RKV_TOKEN to http.token for the \
         command line",
    );
    converter.add_note(
        "a new node with cluster.secret serves only in a cluster: set cluster.seeds and \
         cluster.expect, or run `rkv cluster bootstrap` on a single node",
    );
    converter.add_note("the output contains secrets: let only the node's user read it");
    Ok(())
}
