//! Keeps Raft services from running while a restore writes their keyspaces key by key.
//!
//! **Invariant:** a service is paused before its keyspace is created, and resumed only after all
//! keyspaces are complete. After an interrupted restore it stays paused.

use rkv_api::documents::Keyspaces;
use rkv_api::services::{PauseRequest, Services};
use rkv_ring::keyspace::service::PARTITIONS;
use serde_json::json;

use super::manifest::KeyspaceBackup;
use crate::api::export_stream::ExportStream;
use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};

/// Returns whether `stored` is the keyspace of a Raft service.
pub(super) fn is_raft_service(stored: &KeyspaceBackup) -> bool {
    stored.properties.contains_key(PARTITIONS)
}

/// Fails if the keyspace `name` has keys. Merged with a backup, a service would get a state that
/// never existed, so `--overwrite` does not apply.
pub(super) fn ensure_unused(node: &Node, catalog: &Keyspaces, name: &str) -> Result<(), Failure> {
    let exists = catalog.keyspaces.iter().any(|it| it.name == name);
    if !exists || ExportStream::from(node, name, 0).has_no_key()? {
        return Ok(());
    }
    let text = format!(
        "keyspace {name} is not empty, and a Raft service is only restored as a whole: to discard its \
         data, run `rkv service pause {name}` and `rkv keyspace drop {name} --yes`; or pass \
         `--skip {name}`"
    );
    Err(Failure::new(Kind::Refused, "has_keys", text))
}

/// The services that a restore is writing.
#[derive(Default)]
pub(super) struct PausedServices {
    /// Those that it has paused itself.
    to_resume: Vec<String>,
    /// Those that were paused already.
    kept: Vec<String>,
}

impl PausedServices {
    /// Pauses the service `name`, and drops its empty keyspace. The leaders of the new one thus
    /// know of the pause from their start.
    pub(super) fn add(&mut self, node: &Node, name: &str) -> Result<(), Failure> {
        let services: Services = node.get_json("/v1/services")?;
        if services.paused.iter().any(|it| it == name) {
            self.kept.push(name.to_owned());
        } else {
            set_state(node, "pause", name)?;
            self.to_resume.push(name.to_owned());
        }
        let catalog: Keyspaces = node.get_json("/v1/keyspaces")?;
        ensure_unused(node, &catalog, name)?;
        if catalog.keyspaces.iter().any(|it| it.name == name) {
            let request = json!({"name": name});
            node.post("/v1/keyspaces/drop", &request, RESPONSE_TIMEOUT)?;
        }
        Ok(())
    }

    /// Resumes the services that the restore has paused. Returns a line about each of the others.
    pub(super) fn resume(self, node: &Node) -> Result<String, Failure> {
        for name in &self.to_resume {
            set_state(node, "resume", name)?;
        }
        let line =
            |name: &String| format!("{name} stays paused until `rkv service resume {name}`\n");
        Ok(self.kept.iter().map(line).collect())
    }
}

fn set_state(node: &Node, verb: &str, name: &str) -> Result<(), Failure> {
    let request = PauseRequest {
        service: name.to_owned(),
        accept_data_loss: false,
        allow_unknown: true,
    };
    node.post(&format!("/v1/services/{verb}"), &request, RESPONSE_TIMEOUT)?;
    Ok(())
}
