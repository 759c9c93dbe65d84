//! Chooses the keyspace of `rkv get`, `put`, `delete`, `export` and `import`.

use std::time::Duration;

use rkv_api::databases::Databases;
use rkv_api::documents::Keyspaces;
use rkv_ring::keyspace::DEFAULT_NAME;

use super::{Node, RESPONSE_TIMEOUT, databases};
use crate::failure::Failure;
use crate::output::Output;

/// Maximum wait for the key count of `default`, which only a warning needs.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

/// The values of `--keyspace` and `--database`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Target<'a> {
    pub(crate) keyspace: Option<&'a str>,
    pub(crate) database: Option<u64>,
}

impl Target<'_> {
    /// Returns the name of the keyspace. Without a flag, that is database 0 in standalone mode and
    /// `default` otherwise. The keyspace of a database is reported on stderr.
    pub(crate) fn resolve(self, node: &Node, output: Output) -> Result<String, Failure> {
        self.resolve_within(node, output, RESPONSE_TIMEOUT)
    }

    /// Like [`Target::resolve`], with a timeout for the node's reply.
    pub(crate) fn resolve_within(
        self,
        node: &Node,
        output: Output,
        timeout: Duration,
    ) -> Result<String, Failure> {
        match (self.keyspace, self.database) {
            (Some(_), Some(_)) => {
                let text = "--keyspace and --database both choose the keyspace: give only one";
                return Err(Failure::usage(text));
            }
            (Some(name), None) => return Ok(name.to_owned()),
            (None, _) => {}
        }
        let node_databases: Databases = match node.get_within("/v1/databases", timeout) {
            Err(failure) if failure.has_reason("unknown_path") => {
                return match self.database {
                    Some(_) => Err(databases::not_listed()),
                    None => Ok(DEFAULT_NAME.to_owned()),
                };
            }
            response => response?.read()?,
        };
        let Some(number) = self.database.or(node_databases.standalone.then_some(0)) else {
            return Ok(DEFAULT_NAME.to_owned());
        };
        let name = databases::keyspace_of(&node_databases, number).map_err(Failure::usage)?;
        output.inform(&format!("using database {number} (keyspace {name})"));
        if self.database.is_none() && name != DEFAULT_NAME && default_has_keys(node) {
            output.warn("keyspace default has keys too: use `--keyspace default` to reach them");
        }
        Ok(name.to_owned())
    }
}

/// Returns `false` if the node does not tell in time.
fn default_has_keys(node: &Node) -> bool {
    let response = node.get_within("/v1/keyspaces", COUNT_TIMEOUT);
    let catalog = response.and_then(|it| it.read::<Keyspaces>());
    catalog.is_ok_and(|catalog| {
        let mut keyspaces = catalog.keyspaces.iter();
        keyspaces.any(|it| it.name == DEFAULT_NAME && it.keys > 0)
    })
}
