//! The nodes of a backup: how they are taken from a tree, collected, and put in the place of another tree's.

use holdfast_proto::zookeeper as pb;
use prost::Message;

use crate::node::Znode;
use crate::path;
use crate::records::TreeLoadError;
use crate::store::NodeStore;
use crate::tree::DataTree;

/// `/`, `/zookeeper` and its two children.
const BUILT_IN_NODES: u64 = 4;
/// More batches than any leader keeps. A gateway therefore loads the restored tree, instead of applying batches to its own.
const POSITION_GAP: u64 = 1 << 32;

/// The nodes that a restore has received so far. A clone takes constant time.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RestoredNodes(NodeStore);

impl RestoredNodes {
    /// Adds a node that is not ephemeral, after its parent.
    pub fn push(&mut self, record: pb::NodeRecord) -> Result<(), TreeLoadError> {
        let Some(node) = Znode::from_record(&record).filter(|node| node.owner().is_none()) else {
            return Err(TreeLoadError::InvalidNode(record.path));
        };
        let path = record.path;
        if self.0.get(&path).is_ok() {
            return Err(TreeLoadError::Duplicate(format!("node {path:?}")));
        }
        if let Some(parent) = path::parent(&path).filter(|_| path != path::ROOT)
            && self.0.update(parent, |parent| parent.num_children += 1).is_err()
        {
            return Err(TreeLoadError::MissingParent(path));
        }
        self.0.insert(path.into(), node);
        Ok(())
    }

    /// Checks that the built-in nodes are among them.
    pub fn check(&self) -> Result<(), TreeLoadError> {
        let missing = [path::CONFIG, path::QUOTA]
            .into_iter()
            .find(|path| self.0.get(path).is_err());
        missing.map_or(Ok(()), |path| Err(TreeLoadError::MissingNode(path)))
    }

    /// Parents precede their children.
    pub fn records(&self) -> impl Iterator<Item = pb::NodeRecord> {
        self.0.iter().map(|(path, node)| node.to_record(path))
    }

    /// A hash of all nodes, in constant time.
    pub fn digest(&self) -> u64 {
        self.0.digest()
    }
}

impl DataTree {
    /// The nodes that clients have made. The root counts if it has data or an ACL.
    pub fn client_nodes(&self) -> u64 {
        let root = self.nodes.get(path::ROOT);
        let is_root_used = root.is_ok_and(|root| root.data.len() > 0 || !root.acl.is_open());
        self.stats().nodes.saturating_sub(BUILT_IN_NODES) + u64::from(is_root_used)
    }

    /// The tree after all sessions have expired.
    #[must_use]
    pub fn without_sessions(&self) -> Self {
        let expiry = |(id, _)| pb::Operation {
            kind: Some(pb::operation::Kind::ExpireSession(id)),
        };
        let operations: Vec<pb::Operation> = self.sessions().map(expiry).collect();
        let mut tree = self.clone();
        if !operations.is_empty() {
            let submissions = vec![pb::Submission {
                operations,
                ..pb::Submission::default()
            }];
            tree.apply(&pb::Batch { submissions }.encode_to_vec().into(), 0);
        }
        tree
    }

    /// The nodes that outlive the sessions.
    pub fn persistent_nodes(&self) -> RestoredNodes {
        RestoredNodes(self.without_sessions().nodes)
    }

    /// A hash of all nodes, in constant time. Unlike [`Self::digest`], it does not change with sessions and failed writes.
    pub fn nodes_digest(&self) -> u64 {
        self.nodes.digest()
    }

    /// Replaces all nodes, and continues at `zxid`. Ends all sessions, since their watches do not fire, and returns their ids.
    pub fn restore(&mut self, nodes: &RestoredNodes, zxid: i64) -> Vec<i64> {
        let sessions = self.sessions().map(|(id, _)| id).collect();
        *self = self.without_sessions();
        self.nodes = nodes.0.clone();
        self.zxid = self.zxid.max(zxid);
        self.position += POSITION_GAP;
        sessions
    }
}
