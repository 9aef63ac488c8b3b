//! The rules for paths, and their order in the tree.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};

pub(crate) const ROOT: &str = "/";
pub(crate) const SYSTEM: &str = "/zookeeper";
pub(crate) const CONFIG: &str = "/zookeeper/config";
pub(crate) const QUOTA: &str = "/zookeeper/quota";

/// Whether the node exists in every tree and cannot be deleted.
pub(crate) fn is_built_in(path: &str) -> bool {
    matches!(path, ROOT | SYSTEM | CONFIG | QUOTA)
}

/// Whether `path` is a descendant of `ancestor`, which is not the root.
pub(crate) fn is_below(path: &str, ancestor: &str) -> bool {
    path.strip_prefix(ancestor)
        .is_some_and(|rest| rest.starts_with('/'))
}

/// Whether a node may have this path.
pub(crate) fn is_valid(path: &str) -> bool {
    // Java sees the characters above U+FFFF as surrogates, which ZooKeeper excludes.
    let is_excluded =
        |c| matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    let Some(names) = path.strip_prefix('/') else {
        return false;
    };
    names.is_empty()
        || (names.split('/').all(|name| !matches!(name, "" | "." | "..")) && !names.chars().any(is_excluded))
}

/// What precedes the last slash. It is `None` for the paths that ZooKeeper refuses before it looks for a parent.
pub(crate) fn parent(path: &str) -> Option<&str> {
    let (parent, _) = path.rsplit_once('/').filter(|_| !path.contains('\0'))?;
    Some(if parent.is_empty() { ROOT } else { parent })
}

/// A node's key. Keys are ordered by depth first, so a node's descendants at each depth are one range, and parents precede their
/// children.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NodeKey {
    depth: usize,
    pub(crate) path: Arc<str>,
}

/// A [`NodeKey`] to search with, made without an allocation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeKeyRef<'a> {
    depth: usize,
    path: &'a str,
}

impl NodeKey {
    pub(crate) fn new(path: Arc<str>) -> Self {
        Self {
            depth: NodeKeyRef::new(&path).depth,
            path,
        }
    }
}

impl<'a> NodeKeyRef<'a> {
    /// As in ZooKeeper, the empty path also finds the root.
    pub(crate) fn new(path: &'a str) -> Self {
        match path {
            "" | ROOT => Self { depth: 0, path: ROOT },
            _ => Self {
                depth: path.bytes().filter(|byte| *byte == b'/').count(),
                path,
            },
        }
    }
}

impl Equivalent<NodeKey> for NodeKeyRef<'_> {
    fn equivalent(&self, key: &NodeKey) -> bool {
        self.path == &*key.path
    }
}

impl Comparable<NodeKey> for NodeKeyRef<'_> {
    fn compare(&self, key: &NodeKey) -> Ordering {
        self.depth.cmp(&key.depth).then_with(|| self.path.cmp(&key.path))
    }
}

/// The keys of a node's descendants.
pub(crate) struct SubtreeKeys {
    depth: usize,
    start: String,
    end: String,
}

impl SubtreeKeys {
    pub(crate) fn new(path: &str) -> Self {
        let stem = path.trim_end_matches('/');
        // '0' is the character after '/'.
        Self {
            depth: NodeKeyRef::new(path).depth,
            start: [stem, "/"].concat(),
            end: [stem, "0"].concat(),
        }
    }

    /// The bytes that precede a child's name in its path.
    pub(crate) fn prefix_bytes(&self) -> usize {
        self.start.len()
    }

    /// Generation 1 is the children.
    pub(crate) fn generation(&self, generation: usize) -> Range<NodeKeyRef<'_>> {
        let depth = self.depth + generation;
        NodeKeyRef {
            depth,
            path: &self.start,
        }..NodeKeyRef {
            depth,
            path: &self.end,
        }
    }
}
