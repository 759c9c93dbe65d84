//! Checks that new certificate files keep a node reachable.
//!
//! A node cannot see the files of its peers. It assumes that they trust what it has trusted so far,
//! and that their certificates resemble the one that it has used so far. Replacing a CA therefore
//! takes three steps: trust both, change the certificate, and remove the old CA.

use std::sync::Arc;

use rustls::{Error, RootCertStore};

use crate::chain::Chain;
use crate::server::Files;
use crate::{TlsFileError, why};

const ADD_THE_CA_FIRST: &str = "to change the CA, first add the new one to tls.ca_file on all \
                                nodes, then replace the certificates, and then remove the old CA";

/// What a node's certificate is used for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    /// The host that other nodes dial, if they use TLS.
    pub peer_host: Option<String>,
    /// The advertised hosts of the client listeners that use TLS.
    pub client_hosts: Vec<String>,
}

/// A certificate chain, and the CAs that are trusted together with it.
pub(crate) struct Credentials {
    pub(crate) chain: Chain,
    pub(crate) roots: Arc<RootCertStore>,
}

impl Usage {
    /// Fails if a node with the same CAs would reject this node.
    pub(crate) fn check(&self, files: &Files, own: &Credentials) -> Result<(), TlsFileError> {
        let Some(host) = &self.peer_host else {
            return Ok(());
        };
        let name = own.chain.verify_name(host);
        name.and_then(|()| verify_node(files, &own.chain, &own.roots))
            .map_err(|error| rejected(files, "other nodes", &error))
    }

    /// Fails if the change from `old` to `new` would break connections that work with `old`.
    pub(crate) fn check_renewal(
        &self,
        files: &Files,
        old: &Credentials,
        new: &Credentials,
    ) -> Result<(), TlsFileError> {
        // Clients may use other names than the advertised ones.
        let hosts = self.client_hosts.iter();
        for host in hosts.filter(|host| old.chain.verify_name(host).is_ok()) {
            let name = new.chain.verify_name(host);
            name.map_err(|error| rejected(files, "clients", &error))?;
        }
        // Files that no node accepts, such as expired ones, are not worth keeping.
        if self.peer_host.is_none() || self.check(files, old).is_err() {
            return Ok(());
        }
        self.check(files, new)?;
        let is_trusted = verify_node(files, &new.chain, &old.roots).is_ok();
        let trusts_others = verify_node(files, &old.chain, &new.roots).is_ok();
        match is_trusted && trusts_others {
            true => Ok(()),
            false => Err(TlsFileError::new(
                &files.certificate,
                format!(
                    "was replaced together with its CA, which other nodes may not have done: \
                     {ADD_THE_CA_FIRST}"
                ),
            )),
        }
    }
}

/// Verifies the chain in each role that it has between nodes.
fn verify_node(files: &Files, chain: &Chain, roots: &RootCertStore) -> Result<(), Error> {
    chain.verify_as_server(roots)?;
    match files.asks_clients {
        true => chain.verify_as_client(roots),
        false => Ok(()),
    }
}

fn rejected(files: &Files, verifiers: &str, error: &Error) -> TlsFileError {
    let problem = format!("{verifiers} would reject this node: {}", why(error));
    TlsFileError::new(&files.certificate, problem)
}
