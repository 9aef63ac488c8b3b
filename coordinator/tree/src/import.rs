//! Takes over the nodes of another ensemble, with their ACLs, versions, zxids and sequence counters.

use holdfast_proto::zookeeper as pb;

use crate::node::Znode;
use crate::path;
use crate::watches::NodeChange;
use crate::wire::{ErrorCode, EventKind, Reply, ReplyResult};
use crate::write::TreeEditor;

/// Leaves the tree more zxids than it can ever use.
const IMPORTED_ZXID_MAX: i64 = i64::MAX / 2;

impl TreeEditor<'_> {
    /// Imports all nodes or none. A node that an earlier import brought is overwritten.
    pub(crate) fn import(&mut self, import: &pb::ImportNodes) -> ReplyResult {
        let records = &import.nodes;
        self.atomically(|editor| {
            let zxids = records
                .iter()
                .flat_map(|record| [record.czxid, record.mzxid, record.pzxid]);
            // Clients use the zxids of their ephemeral nodes as fencing tokens, so none may be handed out again.
            let greatest_zxid = zxids.fold(import.zxid, i64::max);
            if greatest_zxid > IMPORTED_ZXID_MAX {
                return Err(ErrorCode::BadArguments);
            }
            editor.tree.zxid = editor.tree.zxid.max(greatest_zxid);
            let bytes_before = editor.tree.nodes.bytes();
            for record in records {
                editor.import_node(record)?;
            }
            if editor.tree.nodes.bytes() > bytes_before.max(editor.tree.limits().bytes_max) {
                return Err(ErrorCode::QuotaExceeded);
            }
            Ok(Reply::Empty)
        })
    }

    fn import_node(&mut self, record: &pb::NodeRecord) -> Result<(), ErrorCode> {
        let path = record.path.as_str();
        let node = Znode::from_record(record).ok_or(ErrorCode::BadArguments)?;
        if node.owner().is_some() || path == path::SYSTEM || path::is_below(path, path::SYSTEM) {
            return Err(ErrorCode::BadArguments);
        }
        node.acl.check_size()?;
        let Ok(existing) = self.tree.nodes.get(path) else {
            let parent = self
                .tree
                .nodes
                .get(path::parent(path).ok_or(ErrorCode::BadArguments)?)?;
            if parent.owner().is_some() {
                return Err(ErrorCode::BadArguments);
            }
            if self.tree.stats().nodes >= self.tree.limits().nodes_max {
                return Err(ErrorCode::QuotaExceeded);
            }
            // The parent's own record has counted this child.
            return self.insert(path.into(), node, |_| {});
        };
        if path != path::ROOT && (existing.czxid != node.czxid || existing.owner().is_some()) {
            return Err(ErrorCode::NodeExists);
        }
        let is_changed = existing.data != node.data || existing.mzxid != node.mzxid;
        let imported = Znode {
            num_children: existing.num_children,
            ..node
        };
        let (path, node) = self.tree.nodes.update(path, |node| *node = imported)?;
        if is_changed {
            self.outcome.changes.push(NodeChange::new(
                EventKind::DataChanged,
                path,
                node,
                self.tree.zxid,
            ));
        }
        Ok(())
    }
}
