//! Replaces `reload` in a build without the Cargo feature `http`, in which nothing requests one.

use std::sync::Arc;

use rkv_config::Config;
use rkv_kv::NodeCore;
use rkv_server::keyring::Keyring;

use crate::listeners::Http;
use crate::start::ConfigSource;
use crate::tls::Certificates;

pub(crate) struct Reloader;

pub(crate) struct Paused;

impl Reloader {
    pub(crate) fn new(_: &Config, _: ConfigSource) -> Arc<Reloader> {
        Arc::new(Reloader)
    }

    pub(crate) async fn pause(self: Arc<Self>, _: &mut Config) -> Paused {
        Paused
    }
}

impl Paused {
    pub(crate) fn resume(
        self,
        _: &Arc<NodeCore>,
        _: &Arc<Http>,
        _: Keyring,
        _: Option<Arc<Certificates>>,
    ) {
    }
}
