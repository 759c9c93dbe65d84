//! Simulated clusters whose time advances together, each behind a [`Transport`].

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use rkv_changes::{Endpoint, Error, Reader, Transport};
use rkv_groups::{Request, endpoint_result};
use rkv_testkit::Rng;

use crate::sessions::execute;
use crate::world::{MS, World};

pub(super) const CONSUMER: &str = "standby";
/// The node through which the requests of [`sites`] enter.
pub(super) const NODE: &str = "b";

thread_local! {
    /// A transport must be `Send`, and a world is not.
    static CLUSTERS: RefCell<Vec<Cluster>> = const { RefCell::new(Vec::new()) };
}

pub(super) struct Cluster {
    pub(super) world: World,
    node: &'static str,
    /// If set, some steps are held back, repeated later, or lose their replies.
    pub(super) faults: Option<Rng>,
    /// The number of steps after which all further ones are held back.
    pub(super) steps_left: usize,
    /// All steps so far, whether or not they were delivered.
    steps: Vec<Request>,
}

impl Cluster {
    fn deliver(&mut self, request: Request) -> Result<Bytes, Error> {
        endpoint_result(execute(&mut self.world, self.node, request.into()))
    }

    fn send_step(&mut self, step: Request) -> Result<Bytes, Error> {
        let lost = Err(Error::Unavailable("lost".to_owned()));
        self.steps.push(step.clone());
        let Some(left) = self.steps_left.checked_sub(1) else {
            return lost;
        };
        self.steps_left = left;
        match self
            .faults
            .as_mut()
            .map(|rng| (rng.below(16), rng.below(8) as usize))
        {
            Some((0, _)) => lost,
            Some((1, _)) => self.deliver(step).and(lost),
            Some((2..5, age)) => {
                self.deliver(self.steps[self.steps.len().saturating_sub(age + 1)].clone())?;
                self.deliver(step)
            }
            _ => self.deliver(step),
        }
    }

    /// Delivers all earlier steps as new requests.
    pub(super) fn repeat_steps(&mut self) {
        for step in self.steps.clone() {
            assert!(!matches!(self.deliver(step), Err(Error::Unavailable(_))));
        }
    }
}

struct Link(usize);

impl Link {
    fn with<T>(&self, run: impl FnOnce(&mut Cluster) -> T) -> T {
        CLUSTERS.with_borrow_mut(|all| {
            let now_ms = all.iter().map(|it| it.world.unix_ms()).max().unwrap();
            let cluster = &mut all[self.0];
            cluster.world.run((now_ms - cluster.world.unix_ms()) * MS);
            run(cluster)
        })
    }
}

impl Transport for Link {
    fn call(
        &self,
        endpoint: Endpoint,
        slot: u16,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        let request = Request::to_endpoint(endpoint, slot, body);
        let result = self.with(|cluster| match endpoint {
            Endpoint::MirrorWrite => cluster.send_step(request),
            _ => cluster.deliver(request),
        });
        Box::pin(async { result })
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move { self.with(|it| it.world.run(ms * MS)) })
    }

    fn now_ms(&self) -> u64 {
        self.with(|it| it.world.unix_ms())
    }
}

/// Returns the output of a future that waits only for sites.
pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    future.now_or_never().unwrap()
}

pub(super) struct Site {
    link: Link,
    pub(super) keyspace: Arc<dyn Transport>,
}

/// Returns empty keyspaces that are split at the given slots. For `None`, one may not split.
pub(super) fn sites<const N: usize>(seed: u64, splits: [Option<&[u16]>; N]) -> [Site; N] {
    CLUSTERS.take();
    std::array::from_fn(|index| {
        let (mut world, _) = World::idle(seed + index as u64, [1 << 40; 3]);
        assert_eq!(world.call(NODE, "del ready"), ":1");
        world.set_change_log(CONSUMER, false);
        if let Some(slots) = splits[index] {
            world.set(&[("shards", "1..6"), ("cooldown_s", "3600")]);
            for slot in slots.iter().rev() {
                world.split_at(*slot);
                world.run(3_000 * MS);
            }
            assert_eq!(world.shards().0, slots.len() + 1);
        }
        Site::new(world, NODE)
    })
}

impl Site {
    /// Adds a cluster whose requests enter through `node`.
    pub(super) fn new(mut world: World, node: &'static str) -> Site {
        world.run(1_000 * MS);
        let cluster = Cluster {
            world,
            node,
            faults: None,
            steps_left: usize::MAX,
            steps: Vec::new(),
        };
        let index = CLUSTERS.with_borrow(Vec::len);
        CLUSTERS.with_borrow_mut(|all| all.push(cluster));
        Site {
            link: Link(index),
            keyspace: Arc::new(Link(index)),
        }
    }

    pub(super) fn with<T>(&self, run: impl FnOnce(&mut Cluster) -> T) -> T {
        self.link.with(run)
    }

    pub(super) fn run(&self, ms: u64) {
        wait(self.link.sleep(ms));
    }

    pub(super) fn call(&self, line: &str) -> String {
        self.with(|it| it.world.call(it.node, line))
    }

    #[track_caller]
    pub(super) fn write(&self, line: &str) {
        let reply = self.call(line);
        assert!(
            reply.starts_with(['+', ':', '$', '*']),
            "{line:.60}: {reply}"
        );
    }

    #[track_caller]
    pub(super) fn assert_fails(&self, line: &str, code: &str) {
        let reply = self.call(line);
        assert!(reply.starts_with(&format!("-{code}")), "{line}: {reply}");
    }

    pub(super) fn reader(&self) -> Reader {
        Reader::new(self.keyspace.clone())
    }

    /// Returns all store entries.
    pub(super) fn entries(&self) -> BTreeMap<Bytes, Bytes> {
        let (mut reader, mut entries, mut next) =
            (self.reader(), BTreeMap::new(), Some(Bytes::new()));
        while let Some(cursor) = next {
            let page = wait(reader.scan(cursor)).unwrap();
            entries.extend(page.entries);
            next = page.next;
        }
        entries
    }

    #[track_caller]
    pub(super) fn assert_equals(&self, source: &Site) {
        let (entries, expected) = (self.entries(), source.entries());
        let difference = entries
            .keys()
            .chain(expected.keys())
            .find(|it| entries.get(*it) != expected.get(*it));
        assert_eq!(difference, None);
        assert_eq!(self.call("dbsize"), source.call("dbsize"));
    }
}
