//! Runs the `service` driver of `rkv bench` against the example `blobs`.

#[expect(dead_code, reason = "the example has a `main` of its own")]
#[path = "../../examples/blobs.rs"]
mod blobs;

use rkv_bench::keys::Keys;
use rkv_bench::{Driver, Plan, RunLength, ServiceCommands};
use rkv_node::Node;

use crate::support::TIMEOUT;

#[tokio::test]
async fn service_driver_reports_rejected_commands_and_wrong_replies() {
    let program = Node::default().vnodes("blobs", |_| blobs::Blobs);
    let cluster = program.test_cluster(1).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let error_kinds = async |mix: &str, put: &str, verifies_replies| {
        let plan = Plan {
            driver: Driver::Service,
            service: Some(ServiceCommands {
                name: "blobs".to_owned(),
                get: r#""Get""#.parse().unwrap(),
                put: put.parse().unwrap(),
                verifies_replies,
            }),
            targets: cluster.seeds(),
            extent: RunLength::Count(40),
            mix: mix.parse().unwrap(),
            keys: Keys::Uniform(4),
            timeout: TIMEOUT,
            test_dir: directory.path().to_owned(),
            ..Plan::default()
        };
        let run = tokio::task::spawn_blocking(move || rkv_bench::run(&plan));
        let errors = run.await.unwrap().unwrap().summary.figures.errors;
        Vec::from_iter(errors.into_keys()).join(",")
    };
    let mix = "put,get-own-puts";
    let put_key = r#"{"Put":"$key"}"#;
    assert_eq!(error_kinds(mix, r#"{"Put":"$value"}"#, true).await, "");
    assert_eq!(error_kinds(mix, put_key, true).await, "wrong_value");
    assert_eq!(error_kinds(mix, put_key, false).await, "");
    assert_eq!(error_kinds("read-modify-write", put_key, false).await, "");
    assert_eq!(error_kinds("put", r#""Unknown""#, false).await, "refused");
}
