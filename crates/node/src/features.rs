//! Rejects settings that need a Cargo feature which the program has left out.
//!
//! The files in `features/` replace the listeners and `tls` in such a build.

use rkv_config::Config;

use crate::error::NodeError;

/// Fails with one message for each key that needs a missing feature.
pub(crate) fn check(config: &Config) -> Result<(), NodeError> {
    let (listen, has_tls) = (&config.listen, config.tls.cert_file.is_some());
    let is_missing = [
        (
            "listen.redis",
            "redis",
            !listen.redis.is_empty() && !cfg!(feature = "redis"),
        ),
        (
            "listen.redis_socket",
            "redis",
            listen.redis_socket.is_some() && !cfg!(feature = "redis"),
        ),
        (
            "listen.http",
            "http",
            !listen.http.is_empty() && !cfg!(feature = "http"),
        ),
        (
            "backup.url",
            "http",
            config.backup.url.is_some() && !cfg!(feature = "http"),
        ),
        ("tls.cert_file", "tls", has_tls && !cfg!(feature = "tls")),
    ];
    let missing = is_missing
        .into_iter()
        .filter(|(.., is_missing)| *is_missing);
    let errors = missing.map(|(key, feature, _)| {
        format!(
            "{key} is set, but this program was built without the feature `{feature}` of rkv-node"
        )
    });
    let errors: Vec<String> = errors.collect();
    match errors.is_empty() {
        true => Ok(()),
        false => Err(NodeError::Config(errors)),
    }
}

/// `scripts/check --minimal` runs these.
#[cfg(all(test, feature = "fjall", not(any(feature = "tls", feature = "sled"))))]
mod tests {
    use std::time::Duration;

    use serde::{Deserialize, Serialize};

    use crate::{Client, Config, Cx, Machine, Node, NodeError};

    #[derive(Default, Serialize, Deserialize)]
    struct Sum(u64);

    impl Machine for Sum {
        type Command = u64;
        type Reply = u64;
        type Query = ();
        type Answer = u64;

        fn apply(&mut self, _: &mut Cx<'_>, number: u64) -> u64 {
            self.0 += number;
            self.0
        }

        fn query(&self, (): ()) -> u64 {
            self.0
        }
    }

    #[tokio::test]
    async fn minimal_node_keeps_its_state_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        for total in [2, 4] {
            let config = Config::new("a", dir.path()).listen_peer("127.0.0.1:0");
            let program = Node::default().machine::<Sum>("sum");
            let node = program.start(config).await.unwrap();
            let client = Client::connect([node.peer_address()]).await.unwrap();
            let sum = client.machine::<Sum>("sum").within(Duration::from_secs(60));
            assert_eq!(sum.write(2).await.unwrap(), total);
            node.shutdown().await.unwrap();
        }
    }

    #[tokio::test]
    async fn settings_of_missing_features_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let config = || Config::new("a", dir.path()).listen_peer("127.0.0.1:0");
        let with_tls = config().set("tls.cert_file", "c").set("tls.key_file", "k");
        for (config, feature) in [
            (config().listen_redis("127.0.0.1:0"), "feature `redis`"),
            (config().listen_http("127.0.0.1:0"), "feature `http`"),
            (config().set("storage.backend", "sled"), "feature `sled`"),
            (with_tls, "feature `tls`"),
        ] {
            let error = Node::default().start(config).await.unwrap_err();
            assert!(matches!(error, NodeError::Config(_)), "{error:?}");
            assert!(error.to_string().contains(feature), "{error}");
        }
        let builder = Client::builder().seeds(["127.0.0.1:0"]).ca_file("ca");
        let error = builder.build().await.err().unwrap();
        assert!(error.to_string().contains("feature `tls`"), "{error}");
    }
}
