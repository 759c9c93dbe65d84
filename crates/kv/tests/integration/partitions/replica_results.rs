//! Tests the result that a request reports for each replica of a counter or of siblings.

use rkv_quorum::outcome::{ReplicaStatus, Replicas};

use super::*;
use ReplicaStatus::{NotFound, Stale};

const OK: ReplicaStatus = ReplicaStatus::Ok;

fn statuses(replicas: Replicas) -> Vec<ReplicaStatus> {
    replicas.into_iter().map(|it| it.result).collect()
}

fn get_from_all(cluster: &mut Cluster) -> Vec<ReplicaStatus> {
    let options = GetOptions {
        r: Some(3),
        ..GetOptions::default()
    };
    let got = cluster.run(4, |core, space, done| {
        core.keys().get(space, KEY, &options, done)
    });
    statuses(got.unwrap().replicas)
}

#[test]
fn replica_that_lacks_an_increment_is_stale() {
    let mut cluster = Cluster::start(COUNTERS);
    cluster.add(4, 1);
    assert_eq!(get_from_all(&mut cluster), [OK; 3]);
    cluster.stall(&[2]);
    cluster.add(4, 1);
    cluster.discard_messages();
    cluster.stall(&[]);
    assert_eq!(get_from_all(&mut cluster), [OK, OK, Stale]);
}

#[test]
fn siblings_have_one_result_per_replica() {
    let mut cluster = Cluster::start(SIBLINGS);
    let write = |cluster: &mut Cluster, write| {
        let options = PutOptions {
            w: Some(3),
            ..PutOptions::default()
        };
        let put = cluster.run(4, |core, space, done| {
            core.siblings()
                .put(space, KEY, Sibling::of(write, None), &options, done);
        });
        assert_eq!(statuses(put.unwrap().replicas), [OK; 3]);
    };
    for body in ["a", "b"].map(Bytes::from) {
        write(&mut cluster, Write::Value { body, at_ms: None });
    }
    assert_eq!(get_from_all(&mut cluster), [OK; 3]);
    write(&mut cluster, Write::Delete);
    assert_eq!(get_from_all(&mut cluster), [NotFound, NotFound, NotFound]);
}

#[test]
fn inspection_shows_a_replica_that_lacks_an_element_as_stale() {
    type WriteOn = fn(&mut Cluster, usize);
    let increment: WriteOn = |cluster, node| _ = cluster.add(node, 1);
    let add_sibling: WriteOn = |cluster, node| _ = cluster.put(node, "v", None);
    let add_field: WriteOn = |cluster, node| {
        let field = ["a", "b"][node % 2];
        cluster.change(node, Collection::Hash, field, true);
    };
    let states = |cluster: &mut Cluster| {
        let views = cluster.run(3, |core, space, done| {
            core.records().inspect(space, KEY, 1_000, done);
        });
        Vec::from_iter(views.unwrap().iter().map(|view| view.state))
    };
    for (properties, write) in [
        (COUNTERS, increment),
        (SIBLINGS, add_sibling),
        (&[], add_field),
    ] {
        let mut cluster = Cluster::start(properties);
        write(&mut cluster, 4);
        assert_eq!(states(&mut cluster), ["value"; 3]);
        cluster.stall(&[2]);
        write(&mut cluster, 5);
        cluster.discard_messages();
        cluster.stall(&[]);
        assert_eq!(
            states(&mut cluster),
            ["value", "value", "stale"],
            "{properties:?}"
        );
    }
}
