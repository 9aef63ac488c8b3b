//! The tree as a sequence of records, for snapshots and for gateways.

use holdfast_proto::zookeeper as pb;
use pb::tree_record::Body;

use crate::node::Znode;
use crate::path;
use crate::tree::{DataTree, OriginState, TreeSession};

/// Why records do not form a tree.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TreeLoadError {
    /// The header is missing, late or repeated, or its counters are impossible.
    #[error("the ZooKeeper tree does not begin with exactly one valid header")]
    Header,
    /// A record is of a kind that this release does not know.
    #[error("the ZooKeeper tree has a record of an unknown kind; a newer release may have written it")]
    UnknownRecord,
    /// A node, session or origin has two records.
    #[error("the ZooKeeper tree has two records of {0}")]
    Duplicate(String),
    /// A node's path, ACL or lifetime is impossible.
    #[error("node {0:?} of the ZooKeeper tree has an invalid path, ACL or lifetime")]
    InvalidNode(String),
    /// A node does not follow a parent that can have children.
    #[error("node {0:?} of the ZooKeeper tree has no parent")]
    MissingParent(String),
    /// An ephemeral node does not follow its session.
    #[error("ephemeral node {0:?} of the ZooKeeper tree has no session")]
    MissingSession(String),
    /// A built-in node has no record.
    #[error("the ZooKeeper tree lacks the node {0:?}")]
    MissingNode(&'static str),
}

impl DataTree {
    /// The header, origins, sessions and nodes, from which [`TreeLoader`] builds an equal tree. Equal trees give equal records.
    pub fn records(&self) -> impl Iterator<Item = pb::TreeRecord> {
        let header = Body::Header(pb::TreeHeader {
            zxid: self.zxid,
            position: self.position,
            limits: self.limits.map(Into::into),
        });
        let origins = self.origins.iter().map(|(&origin, state)| {
            Body::Origin(pb::OriginRecord {
                origin,
                next_sequence: state.next_sequence,
                used_at: state.used_at,
            })
        });
        let sessions = self.sessions().map(|(id, session)| {
            Body::Session(pb::SessionRecord {
                id,
                password: session.password.clone(),
                timeout_ms: session.timeout_ms,
                connection: session.connection,
            })
        });
        let nodes = self
            .nodes
            .iter()
            .map(|(path, node)| Body::Node(node.to_record(path)));
        std::iter::once(header)
            .chain(origins)
            .chain(sessions)
            .chain(nodes)
            .map(|body| pb::TreeRecord { body: Some(body) })
    }
}

/// Builds a tree from the output of [`DataTree::records`].
#[derive(Debug, Default)]
pub struct TreeLoader {
    /// Exists from the header on.
    tree: Option<DataTree>,
}

impl TreeLoader {
    /// Adds the next record. The tree keeps no reference to the record's memory.
    pub fn push(&mut self, record: pb::TreeRecord) -> Result<(), TreeLoadError> {
        match (record.body.ok_or(TreeLoadError::UnknownRecord)?, &mut self.tree) {
            (Body::Header(header), None)
                if (0..i64::MAX).contains(&header.zxid) && header.position < u64::MAX =>
            {
                let tree = self.tree.insert(DataTree::without_nodes());
                tree.zxid = header.zxid;
                tree.position = header.position;
                tree.limits = header.limits.map(Into::into);
            }
            (Body::Header(_), _) | (_, None) => return Err(TreeLoadError::Header),
            (Body::Origin(record), Some(tree)) => {
                if tree.origins.contains_key(&record.origin) {
                    return Err(TreeLoadError::Duplicate(format!("origin {:#x}", record.origin)));
                }
                tree.insert_origin(
                    record.origin,
                    OriginState {
                        next_sequence: record.next_sequence,
                        used_at: record.used_at,
                    },
                );
            }
            (Body::Session(record), Some(tree)) => {
                if tree.session(record.id).is_some() {
                    return Err(TreeLoadError::Duplicate(format!("session {:#x}", record.id)));
                }
                tree.insert_session(
                    record.id,
                    TreeSession::new(&record.password, record.timeout_ms, record.connection),
                );
            }
            (Body::Node(record), Some(tree)) => load_node(tree, record)?,
        }
        Ok(())
    }

    /// The tree. Without any record it is the default one.
    pub fn finish(self) -> Result<DataTree, TreeLoadError> {
        let tree = self.tree.unwrap_or_default();
        match [path::CONFIG, path::QUOTA]
            .into_iter()
            .find(|path| tree.nodes.get(path).is_err())
        {
            Some(missing) => Err(TreeLoadError::MissingNode(missing)),
            None => Ok(tree),
        }
    }
}

fn load_node(tree: &mut DataTree, record: pb::NodeRecord) -> Result<(), TreeLoadError> {
    let Some(node) = Znode::from_record(&record) else {
        return Err(TreeLoadError::InvalidNode(record.path));
    };
    let path = record.path;
    if tree.nodes.get(&path).is_ok() {
        return Err(TreeLoadError::Duplicate(format!("node {path:?}")));
    }
    if node.owner().is_some_and(|owner| tree.session(owner).is_none()) {
        return Err(TreeLoadError::MissingSession(path));
    }
    if let Some(parent_path) = path::parent(&path).filter(|_| path != path::ROOT) {
        let parent = tree.nodes.update(parent_path, |parent| parent.num_children += 1);
        if !parent.is_ok_and(|(_, parent)| parent.owner().is_none()) {
            return Err(TreeLoadError::MissingParent(path));
        }
    }
    tree.insert_node(path.into(), node);
    Ok(())
}
