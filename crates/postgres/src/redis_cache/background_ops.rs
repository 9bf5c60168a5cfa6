//! Background operations on Redis: cache fills, evictions, and removing the marks of writes that have ended. They are sent
//! together, in the order that is safe whatever came first. When too many wait, fills are dropped (load shedding): a cache may forget.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use kvstore_types::Key;
use parking_lot::Mutex;
use redis::{Pipeline, RedisResult, Value};
use tokio::sync::{mpsc, oneshot};

use super::{
    connection::{Connection, is_out_of_memory, value_key},
    metrics::CacheMetrics,
    reconnect::Reconnector,
    scripts::{self, ScriptReply},
};

use crate::redis_cache::limits::{CACHE_CHORE_BYTES_MAX, CACHE_CHORES_MAX, CACHE_CHORES_TOGETHER};

/// How often marks that are still to be removed are thought of.
const UNMARKS_EVERY: Duration = Duration::from_secs(1);
/// Beyond this many, marks are left to end by themselves.
const UNMARKS_MAX: usize = CACHE_CHORES_MAX * 4;

/// Something to be done in Redis.
pub(super) enum Chore {
    /// Store a payload under the token of its miss, for so long.
    Fill {
        key: Key,
        payload: Vec<u8>,
        token: String,
        kept: Duration,
    },
    Evict(Key),
    /// Remove the marks of writes that have ended.
    Unmark,
    /// Tell somebody that all that was left before is done.
    Tell(oneshot::Sender<()>),
}

impl Chore {
    fn bytes(&self) -> usize {
        match self {
            Self::Fill { payload, .. } => payload.len(),
            Self::Evict(_) | Self::Unmark | Self::Tell(_) => 0,
        }
    }
}

/// Marks of writes that have ended. They do not wait in line with fills, which are dropped where these are too many: a mark that stays
/// keeps its keys from being cached.
type Ended = Arc<Mutex<Vec<(Arc<[Key]>, Arc<str>)>>>;

/// Where chores are left.
pub(super) struct BackgroundOps {
    sender: mpsc::Sender<Chore>,
    ended: Ended,
    waiting_bytes: Arc<AtomicUsize>,
    metrics: CacheMetrics,
}

impl BackgroundOps {
    /// Gives the place to leave chores, and the task that does them.
    pub(super) fn new(links: Arc<Reconnector>, metrics: CacheMetrics) -> (Self, Doer) {
        let (sender, receiver) = mpsc::channel(CACHE_CHORES_MAX);
        let (waiting_bytes, ended) = (Arc::new(AtomicUsize::new(0)), Ended::default());
        let doer = Doer {
            receiver,
            ended: Arc::clone(&ended),
            waiting_bytes: Arc::clone(&waiting_bytes),
            links,
            metrics: metrics.clone(),
            unmarks: Vec::new(),
        };
        (Self { sender, ended, waiting_bytes, metrics }, doer)
    }

    /// Waits until all that was left is done, but not for long.
    pub(super) async fn done(&self, limit: Duration) {
        let (sender, receiver) = oneshot::channel();
        self.leave(Chore::Tell(sender));
        let _ = tokio::time::timeout(limit, receiver).await;
    }

    /// Has the mark of a write that has ended removed from its keys.
    pub(super) fn unmark(&self, keys: Arc<[Key]>, mark: Arc<str>) {
        let mut ended = self.ended.lock();
        if ended.len() < UNMARKS_MAX {
            ended.push((keys, mark));
        }
        drop(ended);
        // Where there is no room for the word, chores are under way, and these go along with the next.
        let _ = self.sender.try_send(Chore::Unmark);
    }

    /// Leaves a chore.
    pub(super) fn leave(&self, chore: Chore) {
        let bytes = chore.bytes();
        if self.waiting_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > CACHE_CHORE_BYTES_MAX
            || self.sender.try_send(chore).is_err()
        {
            self.waiting_bytes.fetch_sub(bytes, Ordering::Relaxed);
            self.metrics.fills_refused.increment(1);
        }
    }
}

/// Does chores until nobody can leave any more.
pub(super) struct Doer {
    receiver: mpsc::Receiver<Chore>,
    ended: Ended,
    waiting_bytes: Arc<AtomicUsize>,
    links: Arc<Reconnector>,
    metrics: CacheMetrics,
    /// Marks to remove: kept while Redis is away.
    unmarks: Vec<(Key, Arc<str>)>,
}

impl Doer {
    pub(super) async fn run(mut self) {
        let mut taken = Vec::with_capacity(CACHE_CHORES_TOGETHER);
        loop {
            let links = Arc::clone(&self.links);
            tokio::select! {
                count = self.receiver.recv_many(&mut taken, CACHE_CHORES_TOGETHER) => {
                    if count == 0 {
                        return;
                    }
                }
                () = links.renewed.notified() => {}
                () = tokio::time::sleep(UNMARKS_EVERY), if !self.unmarks.is_empty() => {}
            }
            self.waiting_bytes.fetch_sub(taken.iter().map(Chore::bytes).sum(), Ordering::Relaxed);
            self.do_all(&mut taken).await;
            taken.clear();
        }
    }

    async fn do_all(&mut self, taken: &mut Vec<Chore>) {
        // Dropped at the end, they are told.
        let (mut evicted, mut fills, mut _told) = (Vec::new(), Vec::new(), Vec::new());
        for chore in taken.drain(..) {
            match chore {
                Chore::Fill { key, payload, token, kept } => {
                    fills.push((key, payload, token, kept))
                }
                Chore::Evict(key) => evicted.push(key),
                Chore::Tell(sender) => _told.push(sender),
                Chore::Unmark => {}
            }
        }
        for (keys, mark) in std::mem::take(&mut *self.ended.lock()) {
            self.unmarks.extend(keys.iter().map(|key| (key.clone(), Arc::clone(&mark))));
        }
        let Some(link) = self.links.current() else {
            self.unmarks.truncate(UNMARKS_MAX);
            return;
        };
        let unmarks = self.unmarks.len().min(CACHE_CHORES_MAX);
        let mut pipeline = Pipeline::new();
        pipeline.ignore_errors();
        if let Some(first) = self.unmarks.get(..unmarks).filter(|first| !first.is_empty()) {
            pipeline.add_command(scripts::unmark(
                first.iter().map(|(key, mark)| (key.as_bytes(), &**mark)),
            ));
        }
        if !evicted.is_empty() {
            let mut delete = redis::cmd("DEL");
            for key in &evicted {
                delete.arg(value_key(key));
            }
            pipeline.add_command(delete);
        }
        let before = pipeline.len();
        if link.is_roomy() {
            for fill in &fills {
                pipeline.add_command(fill_command(&link, fill));
            }
        } else {
            self.metrics.fills_refused.increment(fills.len() as u64);
        }
        if pipeline.is_empty() {
            return;
        }
        let answers = link.send(&pipeline).await;
        if let Some(answers) = self.links.checked(&link, answers) {
            self.unmarks.drain(..unmarks);
            for (at, answer) in answers.into_iter().enumerate() {
                self.conclude(&link, answer, if at < before { Kind::Removal } else { Kind::Fill });
            }
        }
    }

    fn conclude(&self, link: &Arc<Connection>, answer: RedisResult<Value>, kind: Kind) {
        match (answer, kind) {
            // A fill that finds no room is no reason to give up what is cached.
            (Err(error), Kind::Fill) if is_out_of_memory(&error) => {
                self.metrics.fills_refused.increment(1)
            }
            (Err(error), _) => self.links.give_up(link, &error.to_string()),
            (Ok(_), Kind::Removal) => {}
            (Ok(Value::Int(number)), Kind::Fill) => match ScriptReply::from_number(number) {
                ScriptReply::Done => self.metrics.fills.increment(1),
                ScriptReply::Refused => self.metrics.fills_refused.increment(1),
                ScriptReply::OtherInstance => self.links.give_up(link, super::REPLACED),
            },
            (Ok(_), Kind::Fill) => self.metrics.fills_refused.increment(1),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Removal,
    Fill,
}

fn fill_command(
    link: &Connection,
    (key, payload, token, kept): &(Key, Vec<u8>, String, Duration),
) -> redis::Cmd {
    scripts::fill(
        &link.instance,
        key.as_bytes(),
        token,
        u64::try_from(kept.as_millis()).unwrap_or(u64::MAX),
        payload,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis_cache::{config::CacheConfig, names::Names};

    /// Each such mark kept its keys out of the cache for ten minutes.
    #[tokio::test]
    async fn marks_are_removed_though_fills_are_too_many() {
        let names = Arc::new(Names::new().unwrap());
        let links = Reconnector::new(&CacheConfig::none(), names, CacheMetrics::none()).unwrap();
        let (chores, mut doer) = BackgroundOps::new(Arc::new(links), CacheMetrics::none());
        let key = Key::new("k").unwrap();
        for _ in 0..=CACHE_CHORES_MAX {
            chores.leave(Chore::Fill {
                key: key.clone(),
                payload: Vec::new(),
                token: String::new(),
                kept: Duration::ZERO,
            });
        }
        chores.unmark([key].into(), "mark".into());
        doer.do_all(&mut Vec::new()).await;
        assert_eq!(doer.unmarks.len(), 1);
    }
}
