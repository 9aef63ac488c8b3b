//! The nodes by path, with the sums and indexes that follow from them. The rules for changing them are in `write.rs`.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::acl::Acl;
use crate::limits::TreeSize;
use crate::node::Znode;
use crate::path::{NodeKey, NodeKeyRef, SubtreeKeys};
use crate::wire::ErrorCode;

/// A clone takes constant time, and shares every node that does not change afterwards.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NodeStore {
    nodes: OrdMap<NodeKey, Arc<Znode>>,
    index: NodeIndex,
}

/// What would otherwise take a scan of all nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct NodeIndex {
    digest: u64,
    bytes: u64,
    /// Each with its ACL, whether or not that is shared.
    ephemerals: TreeSize,
    /// Childless containers and TTL nodes, by the time at which they are due for deletion.
    due: OrdSet<(u64, Arc<str>)>,
    /// Each distinct ACL but the open one, with the number of its nodes.
    acls: OrdMap<Acl, u32>,
}

impl NodeIndex {
    fn add(&mut self, path: &Arc<str>, node: &Znode) {
        self.digest = self.digest.wrapping_add(node.digest(path));
        let bytes = (path.len() + node.data.len()) as u64;
        self.bytes += bytes;
        if node.owner().is_some() {
            self.ephemerals.nodes += 1;
            self.ephemerals.bytes += bytes + node.acl.bytes();
        }
        if let Some(due_at_ms) = node.due_at_ms() {
            self.due.insert((due_at_ms, path.clone()));
        }
    }

    fn subtract(&mut self, path: &Arc<str>, node: &Znode) {
        self.digest = self.digest.wrapping_sub(node.digest(path));
        let bytes = (path.len() + node.data.len()) as u64;
        self.bytes -= bytes;
        if node.owner().is_some() {
            self.ephemerals.nodes -= 1;
            self.ephemerals.bytes -= bytes + node.acl.bytes();
        }
        if let Some(due_at_ms) = node.due_at_ms() {
            self.due.remove(&(due_at_ms, path.clone()));
        }
    }

    /// Counts one more user of `acl`, and returns the copy that they all share.
    fn share_acl(&mut self, acl: &Acl) -> Acl {
        if acl.is_open() {
            return Acl::new(acl.entries());
        }
        if let Some((shared, users)) = self.acls.get_key_value_mut(acl) {
            *users += 1;
            return shared.clone();
        }
        self.bytes += acl.bytes();
        self.acls.insert(acl.clone(), 1);
        acl.clone()
    }

    fn release_acl(&mut self, acl: &Acl) {
        if acl.is_open() {
            return;
        }
        match self.acls.get_mut(acl) {
            Some(users) if *users > 1 => *users -= 1,
            _ => {
                self.bytes -= acl.bytes();
                self.acls.remove(acl);
            }
        }
    }
}

impl NodeStore {
    pub(crate) fn get(&self, path: &str) -> Result<&Znode, ErrorCode> {
        self.nodes
            .get(&NodeKeyRef::new(path))
            .map(Arc::as_ref)
            .ok_or(ErrorCode::NoNode)
    }

    /// Adds a node that does not exist. The caller updates its parent.
    pub(crate) fn insert(&mut self, path: Arc<str>, mut node: Znode) {
        node.acl = self.index.share_acl(&node.acl);
        self.index.add(&path, &node);
        self.nodes.insert(NodeKey::new(path), Arc::new(node));
    }

    /// The caller updates the node's parent.
    pub(crate) fn remove(&mut self, path: &str) -> Result<(Arc<str>, Arc<Znode>), ErrorCode> {
        let (key, node) = self
            .nodes
            .remove_with_key(&NodeKeyRef::new(path))
            .ok_or(ErrorCode::NoNode)?;
        self.index.subtract(&key.path, &node);
        self.index.release_acl(&node.acl);
        Ok((key.path, node))
    }

    /// Changes a node, and returns its stored path and its new state.
    pub(crate) fn update(
        &mut self,
        path: &str,
        change: impl FnOnce(&mut Znode),
    ) -> Result<(&Arc<str>, &Znode), ErrorCode> {
        let (key, node) = self
            .nodes
            .get_key_value_mut(&NodeKeyRef::new(path))
            .ok_or(ErrorCode::NoNode)?;
        let node = Arc::make_mut(node);
        let old_acl = node.acl.clone();
        self.index.subtract(&key.path, node);
        change(node);
        if node.acl == old_acl {
            node.acl = old_acl;
        } else {
            node.acl = self.index.share_acl(&node.acl);
            self.index.release_acl(&old_acl);
        }
        self.index.add(&key.path, node);
        Ok((&key.path, node))
    }

    /// The bytes by which one more node with this ACL enlarges the tree.
    pub(crate) fn added_acl_bytes(&self, acl: &Acl) -> u64 {
        if acl.is_open() || self.index.acls.contains_key(acl) {
            0
        } else {
            acl.bytes()
        }
    }

    /// The bytes by which one node less with this ACL shrinks the tree.
    pub(crate) fn freed_acl_bytes(&self, acl: &Acl) -> u64 {
        if self.index.acls.get(acl) == Some(&1) {
            acl.bytes()
        } else {
            0
        }
    }

    /// The names of a node's children, in order.
    pub(crate) fn children(&self, path: &str) -> Vec<String> {
        let mut names = Vec::new();
        self.visit_children(path, |name| names.push(name.to_owned()));
        names
    }

    pub(crate) fn visit_children(&self, path: &str, mut visit: impl FnMut(&str)) {
        let keys = SubtreeKeys::new(path);
        for (key, _) in self.nodes.range(keys.generation(1)) {
            visit(&key.path[keys.prefix_bytes()..]);
        }
    }

    /// Visits only the node's own subtree, and nothing for the root.
    pub(crate) fn count_descendants(&self, path: &str) -> usize {
        if path == crate::path::ROOT {
            return self.len() - 1;
        }
        let keys = SubtreeKeys::new(path);
        (1..)
            .map(|generation| self.nodes.range(keys.generation(generation)).count())
            .take_while(|count| *count > 0)
            .sum()
    }

    pub(crate) fn due_for_deletion(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        self.index
            .due
            .iter()
            .take_while(move |(due_at_ms, _)| *due_at_ms <= now_ms)
            .map(|(_, path)| &**path)
    }

    /// Parents precede their children.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Znode)> {
        self.nodes.iter().map(|(key, node)| (&*key.path, &**node))
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.index.bytes
    }

    pub(crate) fn ephemerals(&self) -> TreeSize {
        self.index.ephemerals
    }

    pub(crate) fn digest(&self) -> u64 {
        self.index.digest
    }
}
