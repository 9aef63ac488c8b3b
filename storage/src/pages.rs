//! Paginated listing by prefix for the in-memory store, so that tests take the same path as S3.

use futures::TryStreamExt as _;
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::memory::InMemory;
use object_store::{ListResult, ObjectStore as _};
use std::sync::Arc;

/// Objects in one answer; few, so that there are several.
const PAGE_OBJECTS: usize = 100;

#[derive(Debug)]
pub(crate) struct MemoryPages(pub(crate) Arc<InMemory>);

#[async_trait::async_trait]
impl PaginatedListStore for MemoryPages {
    async fn list_paginated(
        &self,
        prefix: Option<&str>,
        options: PaginatedListOptions,
    ) -> object_store::Result<PaginatedListResult> {
        let prefix = prefix.unwrap_or_default();
        let behind = options.page_token.or(options.offset).unwrap_or_default();
        let mut objects: Vec<_> = self.0.list(None).try_collect().await?;
        objects.retain(|object| {
            let name = object.location.as_ref();
            name.starts_with(prefix) && *name > *behind
        });
        objects.sort_unstable_by(|a, b| a.location.cmp(&b.location));
        let is_cut = objects.len() > PAGE_OBJECTS;
        objects.truncate(PAGE_OBJECTS);
        let last = objects.last().map(|object| object.location.to_string());
        Ok(PaginatedListResult {
            result: ListResult {
                common_prefixes: Vec::new(),
                objects,
                extensions: Default::default(),
            },
            page_token: last.filter(|_| is_cut),
        })
    }
}
