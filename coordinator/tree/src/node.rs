//! One node of the tree.

use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::acl::Acl;
use crate::wire::Stat;

/// ZooKeeper stores a time to live in 40 bits.
const TTL_MS_MAX: i64 = (1 << 40) - 1;

/// What deletes a node, besides a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeLifetime {
    Persistent,
    Ephemeral { session: i64 },
    Container,
    Ttl { ttl_ms: i64 },
}

impl NodeLifetime {
    /// Returns `None` if the time is out of range.
    pub(crate) fn with_ttl(ttl_ms: i64) -> Option<Self> {
        (1..=TTL_MS_MAX).contains(&ttl_ms).then_some(Self::Ttl { ttl_ms })
    }
}

/// A node's data. It is hashed once, when it is stored, so a change of the node's children costs the same for any size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NodeData {
    hash: u64,
    bytes: Option<Bytes>,
}

impl NodeData {
    /// Copies `data`: a slice would keep its whole log entry in memory.
    pub(crate) fn copy_of(data: Option<&[u8]>) -> Self {
        Self {
            hash: data.map_or(0, xxh3_64),
            bytes: data.map(Bytes::copy_from_slice),
        }
    }

    pub(crate) fn bytes(&self) -> Option<Bytes> {
        self.bytes.clone()
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.as_ref().map_or(0, Bytes::len)
    }
}

/// The fields mean what they do in a [`Stat`]. Counters wrap around, like Java's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Znode {
    pub(crate) data: NodeData,
    pub(crate) acl: Acl,
    pub(crate) lifetime: NodeLifetime,
    pub(crate) czxid: i64,
    pub(crate) mzxid: i64,
    pub(crate) pzxid: i64,
    pub(crate) ctime_ms: i64,
    pub(crate) mtime_ms: i64,
    pub(crate) version: i32,
    pub(crate) cversion: i32,
    pub(crate) aversion: i32,
    /// Counts the creates of children, sequential or not.
    pub(crate) next_sequence: i32,
    pub(crate) num_children: i32,
}

impl Znode {
    pub(crate) fn new(data: NodeData, acl: Acl, lifetime: NodeLifetime, zxid: i64, now_ms: i64) -> Self {
        Self {
            data,
            acl,
            lifetime,
            czxid: zxid,
            mzxid: zxid,
            pzxid: zxid,
            ctime_ms: now_ms,
            mtime_ms: now_ms,
            version: 0,
            cversion: 0,
            aversion: 0,
            next_sequence: 0,
            num_children: 0,
        }
    }

    pub(crate) fn owner(&self) -> Option<i64> {
        match self.lifetime {
            NodeLifetime::Ephemeral { session } => Some(session),
            _ => None,
        }
    }

    pub(crate) fn stat(&self) -> Stat {
        Stat {
            czxid: self.czxid,
            mzxid: self.mzxid,
            ctime_ms: self.ctime_ms,
            mtime_ms: self.mtime_ms,
            version: self.version,
            cversion: self.cversion,
            aversion: self.aversion,
            ephemeral_owner: self.owner().unwrap_or(0),
            data_length: self.data.len() as i32,
            num_children: self.num_children,
            pzxid: self.pzxid,
        }
    }

    /// The time from which the node is to be deleted unless it changes.
    pub(crate) fn due_at_ms(&self) -> Option<u64> {
        match self.lifetime {
            _ if self.num_children > 0 => None,
            NodeLifetime::Container if self.next_sequence != 0 => Some(0),
            NodeLifetime::Ttl { ttl_ms } => {
                Some(self.mtime_ms.saturating_add(ttl_ms + 1).max(0).unsigned_abs())
            }
            _ => None,
        }
    }

    /// Its term in the tree's digest.
    pub(crate) fn digest(&self, path: &str) -> u64 {
        let (kind, parameter) = match self.lifetime {
            NodeLifetime::Persistent => (0, 0),
            NodeLifetime::Ephemeral { session } => (1, session),
            NodeLifetime::Container => (2, 0),
            NodeLifetime::Ttl { ttl_ms } => (3, ttl_ms),
        };
        let fields = [
            self.data.hash.cast_signed(),
            self.acl.hash().cast_signed(),
            kind,
            parameter,
            self.czxid,
            self.mzxid,
            self.pzxid,
            self.ctime_ms,
            self.mtime_ms,
            self.version.into(),
            self.cversion.into(),
            self.aversion.into(),
            self.next_sequence.into(),
        ];
        xxh3_64_with_seed(
            fields.map(i64::to_le_bytes).as_flattened(),
            xxh3_64(path.as_bytes()),
        )
    }

    pub(crate) fn to_record(&self, path: &str) -> pb::NodeRecord {
        use pb::node_record::Lifetime;
        pb::NodeRecord {
            path: path.to_owned(),
            data: self.data.bytes(),
            acl: self.acl.entries().to_vec(),
            czxid: self.czxid,
            mzxid: self.mzxid,
            pzxid: self.pzxid,
            ctime_ms: self.ctime_ms,
            mtime_ms: self.mtime_ms,
            version: self.version,
            cversion: self.cversion,
            aversion: self.aversion,
            next_sequence: self.next_sequence,
            lifetime: match self.lifetime {
                NodeLifetime::Persistent => None,
                NodeLifetime::Ephemeral { session } => Some(Lifetime::EphemeralOwner(session)),
                NodeLifetime::Container => Some(Lifetime::IsContainer(true)),
                NodeLifetime::Ttl { ttl_ms } => Some(Lifetime::TtlMs(ttl_ms)),
            },
        }
    }

    /// The record's node, without children. Returns `None` if its path, ACL or time to live is impossible.
    pub(crate) fn from_record(record: &pb::NodeRecord) -> Option<Self> {
        use pb::node_record::Lifetime;
        if !crate::path::is_valid(&record.path) || record.acl.is_empty() {
            return None;
        }
        let lifetime = match record.lifetime {
            None | Some(Lifetime::IsContainer(false)) => NodeLifetime::Persistent,
            Some(Lifetime::EphemeralOwner(session)) => NodeLifetime::Ephemeral { session },
            Some(Lifetime::IsContainer(true)) => NodeLifetime::Container,
            Some(Lifetime::TtlMs(ttl_ms)) => NodeLifetime::with_ttl(ttl_ms)?,
        };
        if crate::path::is_built_in(&record.path) && lifetime != NodeLifetime::Persistent {
            return None;
        }
        Some(Self {
            data: NodeData::copy_of(record.data.as_deref()),
            acl: Acl::new(&record.acl),
            lifetime,
            czxid: record.czxid,
            mzxid: record.mzxid,
            pzxid: record.pzxid,
            ctime_ms: record.ctime_ms,
            mtime_ms: record.mtime_ms,
            version: record.version,
            cversion: record.cversion,
            aversion: record.aversion,
            next_sequence: record.next_sequence,
            num_children: 0,
        })
    }
}
