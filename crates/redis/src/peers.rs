//! The questions that Redis listeners of a cluster ask each other.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::redis::{RedisMessage, join, split};
use rkv_ring::NodeName;
use rkv_server::RedisPeers;
use rkv_types::EventClasses;
use tokio::runtime::Handle;

use super::messages::Kind;
use super::server::Server;

/// So long others are waited for. What they say later counts for nothing.
const WITHIN: Duration = Duration::from_millis(100);
/// The same for scripts: who misses one that another node has tells its client that there is none.
const SCRIPTS_WITHIN: Duration = Duration::from_secs(1);

/// Told how many were reached on other nodes, and what texts these have sent.
pub(crate) type Done = Box<dyn FnOnce(u64, Vec<Bytes>) + Send>;

/// The listeners of other nodes.
pub(crate) struct Peers {
    link: Arc<RedisPeers>,
    /// Where it is waited for others.
    runtime: Handle,
    last: AtomicU64,
    open: Arc<Mutex<BTreeMap<u64, Question>>>,
}

struct Question {
    missing: usize,
    /// It is over as soon as so many are counted.
    enough: u64,
    count: u64,
    texts: Vec<Bytes>,
    done: Done,
}

impl Peers {
    /// To be called on the runtime.
    pub(crate) fn new(link: Arc<RedisPeers>) -> Peers {
        Peers {
            link,
            runtime: Handle::current(),
            // 0 is for what nobody waits for.
            last: AtomicU64::new(1),
            open: Arc::default(),
        }
    }

    /// From now on what others ask is answered from `server`.
    pub(crate) fn listen(&self, server: Weak<Server>) {
        self.link.listen(move |from, message, body| {
            if let Some(server) = server.upgrade()
                && let Some(peers) = &server.peers
            {
                peers.hear(&server, from, message, body);
            }
        });
    }

    fn hear(&self, server: &Server, from: &NodeName, message: RedisMessage, body: Bytes) {
        let Some(texts) = split(body) else {
            return;
        };
        let answer = |number, count, texts: &[Bytes]| {
            let message = RedisMessage::Answer { number, count };
            self.link.send(from, message, join(texts));
        };
        match message {
            RedisMessage::Publish { number, is_sharded } => {
                if let [channel, text] = &texts[..] {
                    let count = server.messages.publish(is_sharded, channel, text);
                    answer(number, count, &[]);
                }
            }
            RedisMessage::KeepScript { number } => {
                for source in &texts {
                    if server.scripts.load(source).is_none() {
                        server.scripts.note(source);
                    }
                }
                answer(number, texts.len() as u64, &[]);
            }
            RedisMessage::Channels { number, is_sharded } => {
                let kind = Kind::named(is_sharded);
                let channels = server.messages.channels(kind, texts.first());
                answer(number, 0, &channels);
            }
            RedisMessage::Listeners { number, is_sharded } => {
                let kind = Kind::named(is_sharded);
                let count = |name| server.messages.listeners(kind, name).to_string();
                let counts: Vec<Bytes> = texts.iter().map(|it| count(it).into()).collect();
                answer(number, 0, &counts);
            }
            RedisMessage::Patterns { number } => {
                answer(number, server.messages.patterns() as u64, &[]);
            }
            RedisMessage::FindScripts { number } => {
                let known = texts
                    .iter()
                    .filter_map(|digest| server.scripts.find(digest));
                let known: Vec<Bytes> = known.collect();
                answer(number, known.len() as u64, &known);
            }
            RedisMessage::Events => server.publish_events(&texts),
            RedisMessage::EventClasses { set_ms } => {
                if let Some(classes) = texts.first().and_then(|it| EventClasses::parse(it)) {
                    server.adopt_event_classes(set_ms, classes);
                }
            }
            RedisMessage::FlushScripts => server.scripts.flush(),
            RedisMessage::KillScript { number } => {
                answer(number, u64::from(server.kill_script()), &[]);
            }
            RedisMessage::Answer { number, count } => self.answered(number, count, texts),
        }
    }

    fn answered(&self, number: u64, count: u64, texts: Vec<Bytes>) {
        let mut open = self.open.lock();
        let Some(question) = open.get_mut(&number) else {
            return;
        };
        question.missing -= 1;
        question.count += count;
        question.texts.extend(texts);
        if (question.missing == 0 || question.count >= question.enough)
            && let Some(question) = open.remove(&number)
        {
            drop(open);
            (question.done)(question.count, question.texts);
        }
    }

    /// Tells all others, and nobody answers.
    pub(crate) fn tell(&self, message: &RedisMessage, texts: &[Bytes]) {
        let body = join(texts);
        for node in self.link.live() {
            self.link.send(&node, message.clone(), body.clone());
        }
    }

    /// Tells one of them, at random.
    pub(crate) fn tell_any(&self, message: RedisMessage, texts: &[Bytes]) {
        let others = self.link.live();
        let random = getrandom::u32().unwrap_or(0) as usize;
        if let Some(at) = random.checked_rem(others.len()) {
            self.link.send(&others[at], message, join(texts));
        }
    }

    /// Asks all others, and waits for their answers.
    pub(crate) fn ask(&self, message: impl Fn(u64) -> RedisMessage, texts: &[Bytes], done: Done) {
        self.ask_until((WITHIN, u64::MAX), message, texts, done);
    }

    /// Asks all others for the scripts with these digests, until all are there.
    pub(crate) fn find_scripts(&self, digests: &[Bytes], done: Done) {
        let message = |number| RedisMessage::FindScripts { number };
        // Of several, one node may have some and another the others.
        let enough = if digests.len() == 1 { 1 } else { u64::MAX };
        self.ask_until((SCRIPTS_WITHIN, enough), message, digests, done);
    }

    fn ask_until(
        &self,
        (within, enough): (Duration, u64),
        message: impl Fn(u64) -> RedisMessage,
        texts: &[Bytes],
        done: Done,
    ) {
        let others = self.link.live();
        if others.is_empty() {
            return done(0, Vec::new());
        }
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        let question = Question {
            missing: others.len(),
            enough,
            count: 0,
            texts: Vec::new(),
            done,
        };
        self.open.lock().insert(number, question);
        let body = join(texts);
        for node in &others {
            self.link.send(node, message(number), body.clone());
        }
        let open = self.open.clone();
        self.runtime.spawn(async move {
            tokio::time::sleep(within).await;
            let question = open.lock().remove(&number);
            if let Some(question) = question {
                (question.done)(question.count, question.texts);
            }
        });
    }
}
