//! Finds the documents that a rollover has left in the older indexes of an alias. The server sends every change to the alias's
//! write index, where an update would make a second document and a delete would miss.
//!
//! A change blocks the job if its document is only in an index that may not be changed in place: one that has left the alias, or
//! the source of what may be a reindex.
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

const LEFT_ALIAS: &str = "changes whose outdated document stays in an index that has left its alias";
const UNNUMBERED: &str = "changes in an older index of an alias whose write index has no rollover's number";

/// A name for which the server has written to an index of another name.
#[derive(Default)]
struct KnownAlias {
    /// That index. An ingest pipeline can choose one too, and then nothing is listed.
    answered: String,
    write_index: Option<String>,
    /// Its other indexes.
    older: Vec<String>,
    /// The indexes that have left it, and whose names show that its rollovers have made them.
    former: Vec<String>,
    /// The `index_routing` of the alias, by index.
    routings: HashMap<String, String>,
    /// Why some indexes that it has written to before cannot be searched.
    unsearched: Option<String>,
    listed_ms: u64,
}

impl KnownAlias {
    /// Whether a key's document can be in another index than the write index.
    fn has_other_indexes(&self) -> bool {
        !self.older.is_empty() || !self.former.is_empty()
    }
}

/// What an index is to an alias.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexRole {
    Older,
    Former,
    Write,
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

/// Whether a rollover may have named this index. A reindex also changes an alias's write index, but then removes the older one.
fn is_numbered(index: &str) -> bool {
    index
        .rsplit_once('-')
        .is_some_and(|(_, number)| number.len() == 6 && number.bytes().all(|byte| byte.is_ascii_digit()))
}

/// The name that an index shares with its predecessors, and its rollover's number: `logs` and 2 for `logs-000002` and for
/// `logs-2025.01.31-000002`. A date such as `-202401` is no such number.
fn rollover_name(index: &str) -> Option<(&str, usize)> {
    let (name, number) = index.rsplit_once('-')?;
    let is_date = |text: &str| text.contains('.') && text.chars().all(|c| c == '.' || c.is_ascii_digit());
    let without_date = name.rsplit_once('-').filter(|(_, last)| is_date(last));
    let number = Some(number).filter(|number| is_numbered(index) && number.starts_with('0'))?;
    Some((without_date.map_or(name, |(name, _)| name), number.parse().ok()?))
}

/// Whether a rollover has created this index.
fn has_predecessor(index: &str) -> bool {
    rollover_name(index).is_some_and(|(_, number)| number > 1)
}

/// The predecessors of the write index that are not among the alias's `members`, as far as the user may list them.
async fn former_indexes(
    client: &mut BulkClient<'_>,
    write_index: &str,
    members: &[&String],
) -> Result<Vec<String>, BulkError> {
    let Some((name, number)) = rollover_name(write_index).filter(|(_, number)| *number > members.len())
    else {
        return Ok(Vec::new());
    };
    let response = read(client, &[&format!("{name}-*"), "_alias"], None).await?;
    let response = response.unwrap_or_default();
    let is_former = |index: &&String| {
        let is_earlier = rollover_name(index).is_some_and(|other| other.0 == name && other.1 < number);
        is_earlier && !members.contains(index)
    };
    let indexes = response
        .as_object()
        .into_iter()
        .flat_map(|indexes| indexes.keys());
    Ok(indexes.filter(is_former).cloned().collect())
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

    /// The deletes of the documents that this flush has created for these actions before it knew of their index.
    pub(super) fn stray_deletes(&self, actions: &[BulkAction]) -> Vec<BulkStep> {
        let delete = |(position, action): (usize, &BulkAction)| {
            let index = self.strays.get(&action.target)?;
            Some(BulkStep {
                action: position,
                operation: BulkOperation::Delete,
                index: Some(index.clone()),
                routing: self.routing(action, index),
            })
        };
        actions.iter().enumerate().filter_map(delete).collect()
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
        let mut lookups: Vec<(usize, &String, IndexRole)> = Vec::new();
        for (position, action) in actions.iter().enumerate() {
            if let Some(alias) = self
                .aliases
                .get(&action.index)
                .filter(|alias| alias.has_other_indexes())
            {
                lookups.extend(
                    alias
                        .older
                        .iter()
                        .map(|index| (position, index, IndexRole::Older)),
                );
                lookups.extend(
                    alias
                        .former
                        .iter()
                        .map(|index| (position, index, IndexRole::Former)),
                );
                lookups.extend(
                    alias
                        .write_index
                        .iter()
                        .map(|index| (position, index, IndexRole::Write)),
                );
            }
        }
        lookups.retain(|&(_, index, _)| !self.read_only.contains(index));
        // By the action's position, an index that has its document, unless the write index has it too.
        let mut elsewhere: BTreeMap<usize, (&String, IndexRole)> = BTreeMap::new();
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
            for (&(position, index, role), document) in chunk.iter().zip(documents) {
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
                if document["found"] != true {
                    continue;
                }
                if role == IndexRole::Older || (role == IndexRole::Write && !holders[position].is_empty()) {
                    holders[position].push(index.clone());
                }
                if role != IndexRole::Write {
                    elsewhere.entry(position).or_insert((index, role));
                } else if !self.is_stray(&actions[position], index) {
                    elsewhere.remove(&position);
                }
            }
        }
        for (position, (index, role)) in elsewhere {
            self.check_holder(&actions[position], index, role)?;
        }
        for (name, refusal) in refusals {
            self.warn(&refusal);
            if let Some(alias) = self.aliases.get_mut(name) {
                alias.unsearched = Some(refusal);
            }
        }
        Ok(Lookups { holders, is_outdated })
    }

    /// Blocks at a change whose document is in this index and not in the write index, unless a rollover has left it in the alias.
    fn check_holder(&self, action: &BulkAction, index: &str, role: IndexRole) -> Result<(), BulkError> {
        let name = &action.index;
        let alias = self.aliases.get(name);
        let write_index = alias
            .and_then(|alias| alias.write_index.as_deref())
            .unwrap_or_default();
        let subject = || {
            let id = action.id.as_deref().unwrap_or_default();
            format!(
                "{}: the document '{id}' has changed, and is in the index '{index}'",
                self.table
            )
        };
        if role == IndexRole::Former {
            let message = format!(
                "{}, which has left the alias '{name}'; add it to the alias, and set is_write_index for '{write_index}'. \
                 Otherwise that index keeps its outdated documents, and updates go to the write index",
                subject()
            );
            return self.block_unless_accepted(LEFT_ALIAS, index, message);
        }
        if action.operation == BulkOperation::Delete || is_numbered(write_index) {
            return Ok(());
        }
        let message = format!(
            "{}, but the write index '{write_index}' has no rollover's number, such as -000002. If '{index}' is being \
             reindexed, remove it from the alias '{name}', because the copy could miss the change. Otherwise each document \
             changes in the index that has it, which is right after a rollover",
            subject()
        );
        self.block_unless_accepted(UNNUMBERED, write_index, message)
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
            must_repeat |= alias.write_index != before && alias.has_other_indexes();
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
        let only = members.first().filter(|_| members.len() == 1);
        let write_index = writes.or(only).map(|&(index, _)| index.clone());
        let indexes: Vec<&String> = members.iter().map(|&(index, _)| index).collect();
        let mut older = Vec::new();
        let mut former = Vec::new();
        if let Some(write_index) = &write_index {
            older.extend(
                indexes
                    .iter()
                    .copied()
                    .filter(|index| *index != write_index)
                    .cloned(),
            );
            former = former_indexes(client, write_index, &indexes).await?;
            // The server leaves out the indexes for which the user has no privilege.
            if writes.is_none() && former.is_empty() && has_predecessor(write_index) {
                unsearched = Some(format!(
                    "the alias '{name}' lacks is_write_index, so a rollover removes the old index from it; set is_write_index \
                     for '{write_index}', and add the older indexes to the alias"
                ));
            }
        }
        if let Some(reason) = &unsearched {
            self.warn(reason);
        }
        let routings = members
            .iter()
            .filter_map(|&(index, alias)| Some((index.clone(), alias["index_routing"].as_str()?.to_owned())));
        let mut routings: HashMap<String, String> = routings.collect();
        if let Some(routing) = write_index
            .as_ref()
            .and_then(|index| routings.get(index))
            .cloned()
        {
            routings.extend(former.iter().map(|index| (index.clone(), routing.clone())));
        }
        let listed_ms = self.context.clock.now_ms();
        let alias = self.aliases.entry(name.to_owned()).or_default();
        alias.write_index = write_index;
        alias.older = older;
        alias.former = former;
        alias.routings = routings;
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
