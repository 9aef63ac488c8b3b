//! Evidence that a server has lost writes which a checkpoint covers, and which no replay repeats. Pure.
//!
//! At each barrier, the sink reads the entry that it has last written to a server. That entry is the server's *witness*. Redis
//! loses its newest writes first, so a server that still has its witness after a restart or a failover has all earlier writes.

use super::client::RedisAddress;
use super::connection::ServerRun;
use super::layout::RedisWrite;
use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

/// Bounds the memory for a hot entry while no barrier comes. Beyond it only a missing entry is evidence.
const LATER_VALUES_MAX: usize = 100_000;

/// What a command has written, as the command that reads it.
#[derive(Debug, Clone)]
pub(super) struct RedisEntry {
    pub command: &'static str,
    pub key: Vec<u8>,
    /// A field or a member.
    pub part: Option<Vec<u8>>,
    /// Whether the subtask's own rows decide its value. Other subtasks add to a counter or a list too.
    has_own_value: bool,
}

impl RedisEntry {
    /// `None` if the command leaves nothing to read, or too much.
    fn of(write: &RedisWrite) -> Option<Self> {
        let (command, part, has_own_value) = match write.name {
            _ if write.is_large() => return None,
            "SET" => ("GET", None, true),
            "HSET" | "HMSET" | "HSETNX" => ("HGET", Some(1), true),
            "ZADD" => ("ZSCORE", Some(2), true),
            "SADD" => ("SISMEMBER", Some(1), false),
            "INCRBY" | "INCRBYFLOAT" | "DECRBY" | "PFADD" => ("EXISTS", None, false),
            "HINCRBY" | "HINCRBYFLOAT" => ("HGET", Some(1), false),
            "ZINCRBY" => ("ZSCORE", Some(2), false),
            "LPUSH" | "RPUSH" => ("LLEN", None, false),
            _ => return None,
        };
        Some(Self {
            command,
            key: write.key().to_vec(),
            part: part.and_then(|index: usize| write.arguments.get(index).cloned()),
            has_own_value,
        })
    }

    fn may_be_changed_by(&self, write: &RedisWrite) -> bool {
        write.key() == self.key
            && self
                .part
                .as_ref()
                .is_none_or(|part| write.arguments[1..].contains(part))
    }
}

/// What a server has of an entry.
#[derive(Debug, Clone, Copy)]
pub(super) enum EntryReading {
    /// The user may not read it, or its slot has moved.
    Unknown,
    Missing,
    Found {
        /// The [`digest`] of a text, or a number such as a list's length.
        value: u64,
        expires: Option<Instant>,
    },
}

/// Equal for two spellings of a number, because Redis prints a score in its own way.
pub(super) fn digest(value: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    match std::str::from_utf8(value)
        .ok()
        .and_then(|text| text.parse::<f64>().ok())
    {
        // The addition turns -0 into 0.
        Some(number) => (number + 0.0).to_bits().hash(&mut hasher),
        None => value.hash(&mut hasher),
    }
    hasher.finish()
}

struct Witness {
    entry: RedisEntry,
    /// The process that has last shown the entry.
    run: Option<ServerRun>,
    value: u64,
    expires: Option<Instant>,
    /// The digests of what the sink has sent for the entry since. `None` if any value may be right.
    later_values: Option<HashSet<u64>>,
}

/// The witnesses of one subtask.
#[derive(Default)]
pub(super) struct Witnesses {
    by_server: BTreeMap<RedisAddress, Witness>,
    /// The last entry that each server has acknowledged since the barrier.
    last_written: BTreeMap<RedisAddress, RedisEntry>,
    /// A list has shrunk, so a consumer may empty any of them at any time.
    has_list_consumer: bool,
}

impl Witnesses {
    pub(super) fn is_empty(&self) -> bool {
        self.by_server.is_empty()
    }

    /// Called before a command is sent, because the server may apply it without an answer.
    pub(super) fn on_send(&mut self, server: &RedisAddress, write: &RedisWrite) {
        let witness = self.by_server.get_mut(server);
        let Some(witness) = witness.filter(|witness| witness.entry.may_be_changed_by(write)) else {
            return;
        };
        if matches!(write.name, "DEL" | "HDEL" | "SREM" | "ZREM") {
            self.by_server.remove(server);
            return;
        }
        witness
            .later_values
            .take_if(|values| values.len() >= LATER_VALUES_MAX);
        if let Some(values) = &mut witness.later_values {
            values.extend(write.arguments[1..].iter().map(|argument| digest(argument)));
        }
    }

    /// `writes` are the acknowledged commands of a pipeline.
    pub(super) fn on_written<'a>(
        &mut self,
        server: &RedisAddress,
        writes: impl DoubleEndedIterator<Item = &'a RedisWrite>,
    ) {
        if let Some(entry) = writes.rev().find_map(RedisEntry::of) {
            self.last_written.insert(server.clone(), entry);
        }
    }

    /// Moves the witnesses to the servers that have their keys now.
    pub(super) fn follow<'a>(&mut self, owner: impl Fn(&[u8]) -> &'a RedisAddress) {
        let witnesses = std::mem::take(&mut self.by_server).into_values();
        self.by_server = witnesses
            .map(|witness| (owner(&witness.entry.key).clone(), witness))
            .collect();
    }

    /// The entries to read at a barrier.
    pub(super) fn take_due(&mut self) -> BTreeMap<RedisAddress, RedisEntry> {
        let known = self
            .by_server
            .iter()
            .map(|(server, witness)| (server.clone(), witness.entry.clone()));
        let mut due: BTreeMap<_, _> = known.collect();
        due.append(&mut self.last_written);
        due
    }

    /// Makes an entry that was read at a barrier the server's witness.
    pub(super) fn observe(
        &mut self,
        server: &RedisAddress,
        run: Option<ServerRun>,
        entry: RedisEntry,
        reading: EntryReading,
    ) {
        let former = self
            .by_server
            .remove(server)
            .filter(|former| former.entry.key == entry.key);
        let is_list = entry.command == "LLEN";
        let EntryReading::Found { value, expires } = reading else {
            self.has_list_consumer |= is_list && matches!(reading, EntryReading::Missing);
            return;
        };
        self.has_list_consumer |= is_list && former.is_some_and(|former| value < former.value);
        let witness = Witness {
            later_values: entry.has_own_value.then(HashSet::new),
            entry,
            run,
            value,
            expires,
        };
        self.by_server.insert(server.clone(), witness);
    }

    /// The entry that a server must show before it gets a command, because it is another process now.
    pub(super) fn unconfirmed(&self, server: &RedisAddress, run: Option<&ServerRun>) -> Option<RedisEntry> {
        let witness = self.by_server.get(server)?;
        (witness.run.as_ref() != run && !self.has_list_consumer).then(|| witness.entry.clone())
    }

    /// Whether the reading of [`Self::unconfirmed`] shows that the server has lost its witness.
    pub(super) fn is_lost(&self, server: &RedisAddress, reading: EntryReading, now: Instant) -> bool {
        let witness = self.by_server.get(server);
        let Some(witness) = witness.filter(|witness| witness.expires.is_none_or(|expires| now < expires))
        else {
            return false;
        };
        match reading {
            EntryReading::Unknown => false,
            EntryReading::Missing => true,
            EntryReading::Found { value, .. } => {
                value != witness.value
                    && witness
                        .later_values
                        .as_ref()
                        .is_some_and(|later| !later.contains(&value))
            }
        }
    }
}
