//! Lists the objects of a table without those of its pruned partitions.

use crate::source::pruning::{FolderSelection, PartitionPruner};
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_storage::ObjectLocation;
use holdfast_storage::object_store::path::Path as ObjectPath;
use holdfast_storage::object_store::{self, ListResult, ObjectMeta};
use std::sync::Arc;

/// The directories of one directory that are listed at the same time. Each costs a request, however few objects it has.
const FOLDERS_AT_ONCE: usize = 8;

/// Whether a directory with this name and depth is not hidden.
pub(in crate::source) type EntersFolder = Arc<dyn Fn(&str, usize) -> bool + Send + Sync>;

/// `None` stands for a directory that is skipped.
type ListedObjects = BoxStream<'static, object_store::Result<Option<ObjectMeta>>>;

/// One listing of a table.
pub(super) struct ObjectListing {
    pub(super) location: ObjectLocation,
    pub(super) enters: EntersFolder,
}

impl ObjectListing {
    /// The objects below a directory that is `depth` levels below the table's. It lists level by level for as long as the
    /// names of directories decide.
    pub(super) fn below(
        self: Arc<Self>,
        prefix: ObjectPath,
        depth: usize,
        pruner: Option<Arc<PartitionPruner>>,
    ) -> ListedObjects {
        let Some(pruner) = pruner else {
            let mut location = self.location.clone();
            location.prefix = prefix;
            let objects = location.list(move |name, below| (self.enters)(name, depth + below));
            return objects.map_ok(Some).boxed();
        };
        let store = Arc::clone(&self.location.store);
        let level = stream::once(async move { store.list_with_delimiter(Some(&prefix)).await });
        let expand = move |found| Arc::clone(&self).expand(found, depth, Arc::clone(&pruner));
        level.map_ok(expand).try_flatten().boxed()
    }

    fn expand(
        self: Arc<Self>,
        found: ListResult,
        depth: usize,
        pruner: Arc<PartitionPruner>,
    ) -> ListedObjects {
        let enter = move |folder: ObjectPath| {
            let selection = match (self.enters)(folder.filename().unwrap_or_default(), depth) {
                true => pruner.select(&format!("{}/", self.location.strip(&folder))),
                false => FolderSelection::Nothing,
            };
            match selection {
                FolderSelection::Nothing => stream::iter([Ok(None)]).boxed(),
                FolderSelection::Partial => {
                    Arc::clone(&self).below(folder, depth + 1, Some(Arc::clone(&pruner)))
                }
                FolderSelection::Everything => Arc::clone(&self).below(folder, depth + 1, None),
            }
        };
        let below = stream::iter(found.common_prefixes)
            .map(enter)
            .flatten_unordered(FOLDERS_AT_ONCE);
        stream::iter(found.objects).map(Some).map(Ok).chain(below).boxed()
    }
}
