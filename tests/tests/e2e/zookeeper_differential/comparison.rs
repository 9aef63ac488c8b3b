//! When two systems' answers count as the same. Zxids must be in the same order, and session ids must correspond. Times must
//! follow the same pattern: each system has one time for each zxid.

use anyhow::{Result, ensure};
use holdfast_tree::wire::{MultiResult, Reply, ReplyResult, Stat, WatchEvent};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// How far apart the two systems' times of one write may be.
const TIME_DIFFERENCE_MS_MAX: i64 = 60_000;

/// The same thing in both systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pair<T> {
    pub zookeeper: T,
    pub holdfast: T,
}

impl<T> Pair<T> {
    pub fn as_ref(&self) -> Pair<&T> {
        Pair {
            zookeeper: &self.zookeeper,
            holdfast: &self.holdfast,
        }
    }

    pub fn as_mut(&mut self) -> Pair<&mut T> {
        Pair {
            zookeeper: &mut self.zookeeper,
            holdfast: &mut self.holdfast,
        }
    }

    pub fn zip<U>(self, other: Pair<U>) -> Pair<(T, U)> {
        Pair {
            zookeeper: (self.zookeeper, other.zookeeper),
            holdfast: (self.holdfast, other.holdfast),
        }
    }

    pub fn map<U>(self, mut function: impl FnMut(T) -> U) -> Pair<U> {
        Pair {
            zookeeper: function(self.zookeeper),
            holdfast: function(self.holdfast),
        }
    }

    pub fn try_map<U>(self, mut function: impl FnMut(T) -> Result<U>) -> Result<Pair<U>> {
        Ok(Pair {
            zookeeper: function(self.zookeeper).map_err(|error| error.context("at ZooKeeper"))?,
            holdfast: function(self.holdfast).map_err(|error| error.context("at Holdfast"))?,
        })
    }

    fn ensure_equal(&self) -> Result<()>
    where
        T: PartialEq + Debug,
    {
        ensure!(
            self.zookeeper == self.holdfast,
            "\nZooKeeper: {:?}\nHoldfast:  {:?}",
            self.zookeeper,
            self.holdfast
        );
        Ok(())
    }
}

/// What the answers so far have fixed. The maps' keys are ZooKeeper's values.
pub struct Comparison {
    pub is_at_least_3_9: bool,
    zxids: BTreeMap<i64, i64>,
    sessions: BTreeMap<i64, i64>,
    times_ms: BTreeMap<i64, Pair<i64>>,
}

impl Comparison {
    pub fn new(is_at_least_3_9: bool) -> Self {
        Self {
            is_at_least_3_9,
            zxids: [(-1, -1), (0, 0)].into(),
            sessions: [(0, 0)].into(),
            times_ms: BTreeMap::new(),
        }
    }

    pub fn add_session(&mut self, ids: Pair<i64>) {
        self.sessions.insert(ids.zookeeper, ids.holdfast);
    }

    /// The zxids that were the newest `back` transactions ago.
    pub fn earlier_zxids(&self, back: usize) -> Pair<i64> {
        let (&zookeeper, &holdfast) = self.zxids.iter().nth_back(back).unwrap_or((&0, &0));
        Pair { zookeeper, holdfast }
    }

    pub fn zxids(&mut self, zxids: Pair<i64>) -> Result<()> {
        let before = self.zxids.range(..=zxids.zookeeper).next_back();
        let after = self.zxids.range(zxids.zookeeper..).next();
        for (zookeeper, holdfast) in before.into_iter().chain(after) {
            let is_in_order = zxids.zookeeper.cmp(zookeeper) == zxids.holdfast.cmp(holdfast);
            ensure!(
                is_in_order,
                "the zxids {zxids:?} contradict the earlier pair {zookeeper} and {holdfast}"
            );
        }
        self.zxids.insert(zxids.zookeeper, zxids.holdfast);
        Ok(())
    }

    pub fn replies(&mut self, mut results: Pair<ReplyResult>) -> Result<()> {
        let stats = results.as_mut().map(normalize);
        results.ensure_equal()?;
        for (zookeeper, holdfast) in stats.zookeeper.into_iter().zip(stats.holdfast) {
            let stats = Pair { zookeeper, holdfast };
            self.stats(stats)
                .map_err(|error| error.context(format!("{stats:?}")))?;
        }
        Ok(())
    }

    pub fn events(&mut self, events: Pair<Vec<WatchEvent>>) -> Result<()> {
        events
            .as_ref()
            .map(|events| Vec::from_iter(events.iter().map(|event| (event.kind, &event.path))))
            .ensure_equal()?;
        if self.is_at_least_3_9 {
            for (zookeeper, holdfast) in events.zookeeper.iter().zip(&events.holdfast) {
                self.zxids(Pair { zookeeper, holdfast }.map(|event| event.zxid))?;
            }
        }
        Ok(())
    }

    fn stats(&mut self, stats: Pair<Stat>) -> Result<()> {
        self.zxids(stats.map(|stat| stat.czxid))?;
        self.zxids(stats.map(|stat| stat.mzxid))?;
        self.zxids(stats.map(|stat| stat.pzxid))?;
        self.times(stats.zookeeper.czxid, stats.map(|stat| stat.ctime_ms))?;
        self.times(stats.zookeeper.mzxid, stats.map(|stat| stat.mtime_ms))?;
        let owner = self.sessions.get(&stats.zookeeper.ephemeral_owner);
        ensure!(
            owner == Some(&stats.holdfast.ephemeral_owner),
            "the owners differ"
        );
        Ok(())
    }

    fn times(&mut self, zxid: i64, times_ms: Pair<i64>) -> Result<()> {
        let known = *self.times_ms.entry(zxid).or_insert(times_ms);
        ensure!(known == times_ms, "zxid {zxid} had the times {known:?}");
        ensure!(
            (times_ms.zookeeper - times_ms.holdfast).abs() < TIME_DIFFERENCE_MS_MAX,
            "the times are far apart"
        );
        Ok(())
    }
}

/// Sorts the lists that have no order, and zeroes the fields that differ between systems. Returns the `Stat`s as they were.
fn normalize(result: &mut ReplyResult) -> Vec<Stat> {
    let mut stats = Vec::new();
    let mut take = |stat: &mut Stat| {
        stats.push(*stat);
        *stat = Stat {
            czxid: 0,
            mzxid: 0,
            pzxid: 0,
            ctime_ms: 0,
            mtime_ms: 0,
            ephemeral_owner: 0,
            ..*stat
        };
    };
    match result {
        Ok(Reply::Created { stat, .. } | Reply::Stat(stat) | Reply::Data { stat, .. }) => take(stat),
        // The scheme `auth` expands in the order of a hash set.
        Ok(Reply::Acl { acl, stat }) => {
            let is_expanded = |scheme: &str| scheme == "digest";
            for run in
                acl.chunk_by_mut(|first, second| is_expanded(&first.scheme) && is_expanded(&second.scheme))
            {
                run.sort_by_key(|entry| (entry.permissions, entry.id.clone()));
            }
            take(stat);
        }
        Ok(Reply::Children(names) | Reply::Ephemerals(names)) => names.sort(),
        Ok(Reply::Children2 { children, stat }) => {
            children.sort();
            take(stat);
        }
        Ok(Reply::Identities(identities)) => {
            identities.sort_by_key(|identity| (identity.scheme.clone(), identity.id.clone()))
        }
        Ok(Reply::Multi(results)) => {
            for result in results {
                match result {
                    MultiResult::Created { stat, .. }
                    | MultiResult::Stat(stat)
                    | MultiResult::Data { stat, .. } => take(stat),
                    MultiResult::Children(names) => names.sort(),
                    _ => {}
                }
            }
        }
        _ => {}
    }
    stats
}
