//! Tests many clients that write one key concurrently.

use super::*;

/// Lets 24 clients write `KEY` through `nodes`. Each starts a write as soon as its last one has
/// ended.
fn overwrite_concurrently(cluster: &mut Cluster, nodes: &[usize]) {
    let start = |cluster: &Cluster, client: usize| {
        let body = Bytes::from(client.to_string());
        let write = match client % 8 {
            0 => Write::Delete,
            _ => Write::Value { body, at_ms: None },
        };
        cluster.submit(nodes[client % nodes.len()], |core, space, done| {
            core.keys()
                .put(space, KEY, write, &PutOptions::default(), done);
        })
    };
    let mut clients: Vec<_> = (0..24).map(|client| start(cluster, client)).collect();
    let mut acknowledged = 0;
    while acknowledged < 500 {
        assert!(cluster.deliver_one(), "all writes are stuck");
        for (client, pending) in clients.iter_mut().enumerate() {
            if let Ok(result) = pending.try_recv() {
                result.unwrap();
                acknowledged += 1;
                *pending = start(cluster, client);
            }
        }
    }
    cluster.pass(100);
    for pending in clients {
        pending.try_recv().unwrap().unwrap();
    }
}

#[test]
fn concurrent_writes_do_not_fail_each_other() {
    let mut cluster = Cluster::start(&[]);
    overwrite_concurrently(&mut cluster, &[0, 1, 2]);
    cluster.set(3, "last", None);
    assert_eq!(cluster.get(4).as_deref(), Some("last"));
}

#[test]
fn concurrent_writes_to_fallbacks_do_not_fail_each_other() {
    let mut cluster = Cluster::sloppy(&[]);
    cluster.disconnect(&[1, 2]);
    overwrite_concurrently(&mut cluster, &[0, 3, 4]);
    cluster.set(5, "last", None);
    cluster.isolate(&[]);
    cluster.heal();
    cluster.isolate(&[0]);
    assert_eq!(cluster.get(1).as_deref(), Some("last"));
}
