//! Finds the documents that a rollover has left in the older indexes of an alias. The server sends every change to the alias's
//! write index, where an update would make a second document and a delete would miss.
//!
//! An alias is recognised by the index that a response names, so a table on a plain index costs no further request.

use super::client::{BulkClient, BulkError, BulkItem};
use super::document::{BulkAction, BulkOperation, BulkStep};
use super::options::ElasticsearchTable;
use holdfast_dataflow::connector::SinkContext;
use holdfast_dataflow::loss::Loss;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

const LOOKUPS_PER_REQUEST_MAX: usize = 10_000;
/// Lifecycle policies shrink and delete older indexes, and no response shows that.
const LISTING_VALID_MS: u64 = 10_000;
/// Errors of one lookup that a retry does not resolve.
const UNREADABLE: [&str; 3] = [
    "index_closed_exception",
    "security_exception",
    "cluster_block_exception",
];
const NOT_SEARCHED: &str = "lookups that left out older indexes of an alias";
const MISSED: &str = "changes that missed their document in an older index of an alias";
const READ_ONLY: &str =
    "changes that a read-only index of an alias refused, so that it keeps an outdated document";

/// A name for which the server has written to an index of another name.
#[derive(Default)]
struct KnownAlias {
    /// That index. An ingest pipeline can choose one too, and then nothing is listed.
    answered: String,
    write_index: Option<String>,
    older: Vec<String>,
    /// The `index_routing` of the alias, by index.
    routings: HashMap<String, String>,
    /// Why some indexes that it has written to before cannot be searched.
    unsearched: Option<String>,
    listed_ms: u64,
}

/// The aliases that one subtask writes to.
pub(super) struct Rollovers<'a> {
    table: &'a ElasticsearchTable,
    context: &'a SinkContext,
    aliases: HashMap<String, KnownAlias>,
    /// By their targets, the documents that this flush has created in an index before it knew of that index.
    strays: HashMap<Arc<str>, String>,
    /// The targets that this flush has sent to their aliases without an answer. They may be strays in the write index.
    unanswered: HashSet<Arc<str>>,
    /// The indexes that have refused a change of this flush. The next flush tries them again: a block can be lifted.
    read_only: HashSet<String>,
}

/// Whether a rollover has named this index. A reindex also changes an alias's write index, but then removes the older one.
fn is_numbered(index: &str) -> bool {
    index
        .rsplit_once('-')
        .is_some_and(|(_, number)| number.len() == 6 && number.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Whether a rollover has created this index. A date such as `-202401` is no rollover's number.
fn has_predecessor(index: &str) -> bool {
    let number = index.rsplit('-').next().unwrap_or_default();
    is_numbered(index) && number.starts_with('0') && number > "000001"
}

/// What the lookups of a request have found.
struct Lookups {
    /// See [`Rollovers::locate`].
    holders: Vec<Vec<String>>,
    /// Whether a listed index is gone.
    is_outdated: bool,
}

impl<'a> Rollovers<'a> {
    pub(super) fn new(table: &'a ElasticsearchTable, context: &'a SinkContext) -> Self {
        Self {
            table,
            context,
            aliases: HashMap::new(),
            strays: HashMap::new(),
            unanswered: HashSet::new(),
            read_only: HashSet::new(),
        }
    }

    pub(super) fn begin_flush(&mut self) {
        self.strays.clear();
        self.unanswered.clear();
        self.read_only.clear();
    }

    /// Notes a request that the server may have applied.
    pub(super) fn miss_answer(&mut self, actions: &[BulkAction], steps: &[BulkStep]) {
        let as_named = steps.iter().filter(|step| step.index.is_none());
        self.unanswered
            .extend(as_named.map(|step| actions[step.action].target.clone()));
    }

    /// Whether the action's document in this index is a second copy that the sink has just made.
    pub(super) fn is_stray(&self, action: &BulkAction, index: &str) -> bool {
        let write_index = self
            .aliases
            .get(&action.index)
            .and_then(|alias| alias.write_index.as_deref());
        self.strays
            .get(&action.target)
            .is_some_and(|stray| stray == index)
            || (self.unanswered.contains(&action.target) && write_index == Some(index))
    }

    /// The routing with which the action's alias writes to this index.
    pub(super) fn routing(&self, action: &BulkAction, index: &str) -> Option<String> {
        self.aliases.get(&action.index)?.routings.get(index).cloned()
    }

    /// For each action, all indexes that have its document; none unless an older index of an alias has it.
    pub(super) async fn locate(
        &mut self,
        client: &mut BulkClient<'_>,
        actions: &[BulkAction],
    ) -> Result<Vec<Vec<String>>, BulkError> {
        if self.aliases.is_empty() {
            return Ok(vec![Vec::new(); actions.len()]);
        }
        let now_ms = self.context.clock.now_ms();
        let names: BTreeSet<&str> = actions.iter().map(|action| action.index.as_str()).collect();
        for &name in &names {
            let listed_ms = self.aliases.get(name).map(|alias| alias.listed_ms);
            if listed_ms.is_some_and(|listed_ms| now_ms.abs_diff(listed_ms) >= LISTING_VALID_MS) {
                self.list(client, name).await?;
            }
        }
        let found = self.look_up(client, actions).await?;
        if !found.is_outdated {
            return Ok(found.holders);
        }
        // A shrunk index may have taken the place of the missing one.
        for name in names {
            if self.aliases.contains_key(name) {
                self.list(client, name).await?;
            }
        }
        Ok(self.look_up(client, actions).await?.holders)
    }

    /// As [`Self::locate`], with the indexes that were listed last.
    async fn look_up(
        &mut self,
        client: &mut BulkClient<'_>,
        actions: &[BulkAction],
    ) -> Result<Lookups, BulkError> {
        let mut holders: Vec<Vec<String>> = vec![Vec::new(); actions.len()];
        let mut is_outdated = false;
        // The write index is the last of each action.
        let mut lookups: Vec<(usize, &String, bool)> = Vec::new();
        for (position, action) in actions.iter().enumerate() {
            if let Some(alias) = self
                .aliases
                .get(&action.index)
                .filter(|alias| !alias.older.is_empty())
            {
                lookups.extend(alias.older.iter().map(|index| (position, index, true)));
                lookups.extend(alias.write_index.iter().map(|index| (position, index, false)));
            }
        }
        lookups.retain(|&(_, index, _)| !self.read_only.contains(index));
        // By the name of the alias.
        let mut refusals: BTreeMap<&str, String> = BTreeMap::new();
        for chunk in lookups.chunks(LOOKUPS_PER_REQUEST_MAX) {
            let asked = chunk.iter().map(|&(position, index, _)| {
                let mut lookup = json!({"_index": index, "_id": actions[position].id, "_source": false});
                if let Some(routing) = self.routing(&actions[position], index) {
                    lookup["routing"] = routing.into();
                }
                lookup
            });
            let body = json!({"docs": asked.collect::<Vec<_>>()});
            let response = match read(client, &["_mget"], Some(&body)).await? {
                Ok(response) => response,
                Err(refusal) => {
                    for &(position, ..) in chunk {
                        refusals
                            .entry(&actions[position].index)
                            .or_insert_with(|| refusal.clone());
                    }
                    continue;
                }
            };
            let documents = response["docs"].as_array().into_iter().flatten();
            for (&(position, index, is_older), document) in chunk.iter().zip(documents) {
                let failure = |kind: &str| format!("cannot read the index '{index}': {kind}");
                match document["error"]["type"].as_str() {
                    None => {}
                    Some("index_not_found_exception") => is_outdated = true,
                    Some(kind) if UNREADABLE.contains(&kind) => {
                        refusals
                            .entry(&actions[position].index)
                            .or_insert_with(|| failure(kind));
                    }
                    Some(kind) => return Err(BulkError::Unavailable(failure(kind))),
                }
                if document["found"] == true && (is_older || !holders[position].is_empty()) {
                    holders[position].push(index.clone());
                }
            }
        }
        for (name, refusal) in refusals {
            self.warn(&refusal);
            if let Some(alias) = self.aliases.get_mut(name) {
                alias.unsearched = Some(refusal);
            }
        }
        Ok(Lookups { holders, is_outdated })
    }

    /// Learns from a response. Returns whether its request must be repeated, because an alias has rolled over before it, or
    /// because a user has accepted that a document's index is read-only. That change then goes to the write index.
    pub(super) async fn observe(
        &mut self,
        client: &mut BulkClient<'_>,
        actions: &[BulkAction],
        steps: &[BulkStep],
        items: &[BulkItem],
    ) -> Result<bool, BulkError> {
        let mut moved: BTreeMap<&str, &str> = BTreeMap::new();
        let mut must_repeat = false;
        for (step, item) in steps.iter().zip(items) {
            let action = &actions[step.action];
            if let Some(index) = &step.index
                && step.operation != BulkOperation::Prune
                && item.is_index_retired()
            {
                self.skip_read_only(index, action)?;
                must_repeat = true;
            }
            let (None, Some(index), Some(result)) = (&step.index, &item.index, &item.result) else {
                continue;
            };
            let known = self.aliases.get(&action.index);
            if index == known.map_or(&action.index, |alias| &alias.answered) {
                continue;
            }
            if result == "created" {
                self.strays.insert(action.target.clone(), index.clone());
            }
            moved.insert(action.index.as_str(), index.as_str());
        }
        for (name, index) in moved {
            let before = self.aliases.get(name).and_then(|alias| alias.write_index.clone());
            let alias = self.list(client, name).await?;
            index.clone_into(&mut alias.answered);
            must_repeat |= alias.write_index != before && !alias.older.is_empty();
        }
        if !must_repeat {
            self.check_misses(actions, steps, items)?;
        }
        Ok(must_repeat)
    }

    /// Blocks at an update or a delete whose document is in no index that can be searched, if a rollover has left other ones.
    fn check_misses(
        &self,
        actions: &[BulkAction],
        steps: &[BulkStep],
        items: &[BulkItem],
    ) -> Result<(), BulkError> {
        for (step, item) in steps.iter().zip(items) {
            let action = &actions[step.action];
            let is_miss =
                step.index.is_none() && matches!(item.result.as_deref(), Some("created" | "not_found"));
            if is_miss
                && action.expects_document
                && let Some(alias) = self.aliases.get(&action.index)
                && let Some(reason) = &alias.unsearched
                && has_predecessor(&alias.answered)
            {
                let message = format!(
                    "{}: the document '{}' was updated or deleted after a rollover, and the sink cannot look for it in the \
                     older indexes: {reason}. Let it read and write all indexes of the alias '{}', and delete the outdated \
                     document. Otherwise this and later changes leave their outdated documents there",
                    self.table,
                    action.id.as_deref().unwrap_or_default(),
                    action.index
                );
                self.block_unless_accepted(MISSED, &action.index, message)?;
            }
        }
        Ok(())
    }

    fn skip_read_only(&mut self, index: &str, action: &BulkAction) -> Result<(), BulkError> {
        let message = format!(
            "{}: the document '{}' was updated or deleted, but its index '{index}' is read-only; remove the write block of \
             '{index}', also from its lifecycle policy. Otherwise that index keeps its outdated documents, and updates go to \
             the write index of the alias '{}'",
            self.table,
            action.id.as_deref().unwrap_or_default(),
            action.index
        );
        self.block_unless_accepted(READ_ONLY, index, message)?;
        self.read_only.insert(index.to_owned());
        Ok(())
    }

    fn block_unless_accepted(
        &self,
        kind: &'static str,
        index: &str,
        message: String,
    ) -> Result<(), BulkError> {
        let loss = Loss::new(kind, index, message);
        self.context
            .warnings
            .block_unless_accepted(&loss)
            .map_err(BulkError::Loss)
    }

    /// Asks for the indexes of an alias. Its filter does not count, because the server ignores it for writes too.
    async fn list(&mut self, client: &mut BulkClient<'_>, name: &str) -> Result<&mut KnownAlias, BulkError> {
        let (response, mut unsearched) = match read(client, &["_alias", name], None).await? {
            Ok(response) => (response, None),
            Err(refusal) => (Value::Null, Some(refusal)),
        };
        let members = response.as_object().into_iter().flatten();
        let members: Vec<(&String, &Value)> = members
            .filter_map(|(index, entry)| Some((index, entry["aliases"].get(name)?)))
            .collect();
        let writes = members.iter().find(|(_, alias)| alias["is_write_index"] == true);
        let write_index = writes.map(|&(index, _)| index.clone());
        // An index outside the alias may be an archive, so it is left alone. The number shows a rollover after a restart too.
        if let [(index, _)] = members[..]
            && write_index.is_none()
            && has_predecessor(index)
        {
            unsearched = Some(format!(
                "the alias '{name}' lacks is_write_index, so a rollover removes the old index from it; set is_write_index for \
                 '{index}', and add the older indexes to the alias"
            ));
        }
        let is_older = |index: &String| write_index.as_ref().is_some_and(|other| other != index);
        let mut older: Vec<String> = members
            .iter()
            .map(|&(index, _)| index.clone())
            .filter(is_older)
            .collect();
        if !older.is_empty() && !write_index.as_deref().is_some_and(is_numbered) {
            unsearched = Some(format!(
                "the write index of the alias '{name}' has no rollover's number, such as -000002"
            ));
            older.clear();
        }
        if let Some(reason) = &unsearched {
            self.warn(reason);
        }
        let routings = members
            .iter()
            .filter_map(|&(index, alias)| Some((index.clone(), alias["index_routing"].as_str()?.to_owned())));
        let listed_ms = self.context.clock.now_ms();
        let alias = self.aliases.entry(name.to_owned()).or_default();
        alias.write_index = write_index;
        alias.older = older;
        alias.routings = routings.collect();
        alias.unsearched = unsearched;
        alias.listed_ms = listed_ms;
        Ok(alias)
    }

    fn warn(&self, reason: &str) {
        let example = || format!("{}: {reason}", self.table);
        self.context.warnings.report(NOT_SEARCHED, 1, example);
    }
}

/// The response, or why the server refuses the request, as it does for a user who may only write.
async fn read(
    client: &mut BulkClient<'_>,
    path: &[&str],
    body: Option<&Value>,
) -> Result<Result<Value, String>, BulkError> {
    match client.read(path, body).await {
        Ok(response) => Ok(Ok(response)),
        Err(error @ BulkError::Unavailable(_)) => Err(error),
        Err(refusal) => Ok(Err(format!("/{}: {refusal}", path.join("/")))),
    }
}
