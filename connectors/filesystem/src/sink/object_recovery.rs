//! The recovery of the sink on stores: removes the files that the restored checkpoint does not know.

use super::local::{sweep, sweep_in_background};
use super::names;
use super::object::{ObjectTarget, wait};
use crate::partition::split_folder;
use futures::StreamExt as _;
use holdfast_common::limits::STORAGE_DEADLINE;
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::connector::{CommitScope, ConnectorError};
use holdfast_storage::StoreRefusal;
use holdfast_storage::object_store::list::PaginatedListOptions;
use holdfast_storage::object_store::{self, ObjectStoreExt as _};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a restart waits for the listing of a table's top directory, which has all files of a table without partitions.
const LISTING_WAIT: Duration = Duration::from_secs(1);

/// A store's final answer to a deletion.
pub(super) enum DeletionOutcome {
    Done,
    /// A missing permission or a retention policy keeps the object.
    Refused(ConnectorError),
}

impl ObjectTarget {
    pub(super) fn remove_abandoned(self: &Arc<Self>, scope: &CommitScope) -> Result<(), ConnectorError> {
        if !scope.is_newest || scope.is_last || self.location.multipart.is_some() {
            return self.remove_abandoned_now(scope);
        }
        let key = format!("{} {}", scope.job, self.location.url);
        let (target, scope) = (Arc::clone(self), scope.clone());
        sweep_in_background(key, LISTING_WAIT, move || target.remove_abandoned_now(&scope))
    }

    fn remove_abandoned_now(self: &Arc<Self>, scope: &CommitScope) -> Result<(), ConnectorError> {
        let (job, attempt, restored) = (scope.job, scope.attempt, scope.checkpoint);
        let pass = || {
            let abandoned = match (scope.is_newest, &self.location.multipart) {
                // An upload is no object before its commit.
                (true, Some(_)) => BTreeSet::new(),
                // Only a commit puts files into partitions.
                (true, None) => self.abandoned_among_all(job, attempt, restored, false)?,
                (false, _) => self.abandoned(job, attempt, restored)?,
            };
            for path in &abandoned {
                names::check_removable(path, restored)?;
            }
            let is_clean = abandoned.is_empty();
            for name in abandoned
                .into_iter()
                .flat_map(|name| self.output.to_remove_with(name))
            {
                let target = Arc::clone(self);
                wait(2 * STORAGE_DEADLINE, async move { target.delete(&name).await })??;
            }
            Ok(is_clean)
        };
        match self.location.multipart {
            Some(_) => pass().map(drop),
            None => sweep(&self.location.url, pass),
        }
    }

    pub(super) async fn delete(&self, name: &str) -> Result<(), ConnectorError> {
        match self.try_delete(name).await? {
            DeletionOutcome::Done => Ok(()),
            DeletionOutcome::Refused(error) => Err(error),
        }
    }

    /// Azure and Google refuse to delete a missing object. A proxy may say "not found" too, so the store is asked.
    pub(super) async fn try_delete(&self, name: &str) -> Result<DeletionOutcome, ConnectorError> {
        let path = self.path(name)?;
        let Err(error) = self.location.store.delete(&path).await else {
            return Ok(DeletionOutcome::Done);
        };
        if matches!(error, object_store::Error::NotFound { .. }) && self.is_missing(name).await? {
            return Ok(DeletionOutcome::Done);
        }
        let failure = self.failed("delete", name, &error);
        match StoreRefusal::of(&error) {
            Some(StoreRefusal::AccessDenied) => Ok(DeletionOutcome::Refused(failure)),
            _ => Err(failure),
        }
    }

    /// The names of the objects that the restored checkpoint does not know. A job that has run for long has many that it knows;
    /// they are skipped where the store lists by name.
    fn abandoned(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
    ) -> Result<BTreeSet<String>, ConnectorError> {
        let Some(pages) = &self.location.pages else {
            return self.abandoned_among_all(job, attempt, restored, true);
        };
        // Nothing but the job's own names: those of others may be no paths for the client, which fails for the whole page then.
        // Partitions are listed all in one, since a request for each would take too long.
        let own = names::results_of(job);
        let prefix = self
            .path(self.output.partitioning.prefix(0).unwrap_or(&own))?
            .to_string();
        let (mut found, mut options) = (BTreeSet::new(), PaginatedListOptions::default());
        // Older versions of Azure's API ignore an offset, and list from the beginning again.
        let mut offsets = BTreeSet::new();
        let mut may_skip = true;
        loop {
            let (pages, prefix) = (pages.clone(), prefix.clone());
            let listed = wait(STORAGE_DEADLINE, async move {
                pages.list_paginated(Some(&prefix), options).await
            })?;
            let page = match listed {
                Err(object_store::Error::NotFound { .. }) => return Ok(found),
                page => page.map_err(|e| self.failed("list", "", &e))?,
            };
            let mut skip_until = String::new();
            for object in page.result.objects {
                let text = self.location.strip(&object.location);
                let (folder, file) = split_folder(&text);
                // Azure's hierarchical namespace orders folders in its own way.
                if text <= skip_until && folder == split_folder(&skip_until).0 {
                    continue;
                }
                skip_until.clear();
                let Some(name) = names::parse(file, job, self.output.extension) else {
                    continue;
                };
                if name.is_abandoned(attempt, restored) {
                    found.insert(text);
                } else if let Some(position) = names::skip_past_known(name, file, restored) {
                    skip_until = format!("{folder}{position}");
                }
            }
            may_skip &= skip_until.is_empty() || offsets.insert(skip_until.clone());
            options = PaginatedListOptions::default();
            match page.page_token {
                None => return Ok(found),
                Some(_) if may_skip && !skip_until.is_empty() => {
                    options.offset = Some(self.path(&skip_until)?.to_string());
                }
                token => options.page_token = token,
            }
        }
    }

    /// The same for stores that list whole directories only.
    fn abandoned_among_all(
        &self,
        job: JobId,
        attempt: AttemptId,
        restored: Option<CheckpointId>,
        enters_partitions: bool,
    ) -> Result<BTreeSet<String>, ConnectorError> {
        let output = Arc::clone(&self.output);
        let enters = move |name: &str, depth: usize| {
            enters_partitions && output.partitioning.is_partition(name, depth)
        };
        let mut listing = self.location.list(enters);
        let mut found = BTreeSet::new();
        loop {
            // The deadline is for the next page or directory, not for however many there are.
            let (rest, next) = wait(4 * STORAGE_DEADLINE, async move {
                let next = listing.next().await;
                (listing, next)
            })?;
            listing = rest;
            let text = match next {
                Some(Ok(object)) => self.location.strip(&object.location),
                None | Some(Err(object_store::Error::NotFound { .. })) => return Ok(found),
                Some(Err(e)) => return Err(self.failed("list", "", &e)),
            };
            let name = names::parse(split_folder(&text).1, job, self.output.extension);
            if name.is_some_and(|name| name.is_abandoned(attempt, restored)) {
                found.insert(text);
            }
        }
    }
}
