//! One operator of a savepoint, read in splits of a few key groups.

use super::InspectError;
use crate::snapshots::read::{RestoreError, StoredObjects, fetch_operator};
use arrow::array::{ArrayRef, BinaryArray, BooleanArray, StringArray, TimestampMillisecondArray};
use arrow::datatypes::{DataType, Field, TimeUnit};
use holdfast_common::config::Configuration;
use holdfast_common::keygroup::{key_group, key_hash, range_of};
use holdfast_dataflow::compatibility::{OperatorDescription, OperatorMapping};
use holdfast_storage::savepoint::Savepoint;
use holdfast_worker::engine::{RestoreState, VertexState};
use holdfast_worker::keys::canonical::KeyBatch;
use holdfast_worker::operators::{NO_WATERMARK, StoredRows, stored_fields, stored_rows};
use holdfast_worker::state::{RestoredState, StateBackend, StateError};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// About so many splits share the key groups. One is in memory at a time.
const SPLITS: u32 = 128;

/// The state of one operator in a savepoint.
pub(super) struct StoredOperator {
    /// The columns of its rows.
    pub fields: Vec<Field>,
    operator: OperatorDescription,
    url: String,
    state: RestoreState,
    objects: Arc<StoredObjects>,
    groups: u32,
    /// Each has key groups of one subtask.
    splits: Vec<Range<u32>>,
}

fn failed(url: &str, error: &RestoreError) -> InspectError {
    let text = format!("cannot read '{url}': {error}");
    if error.is_damaged() {
        InspectError::Unreadable(text)
    } else {
        InspectError::Unavailable(text)
    }
}

impl StoredOperator {
    /// Reads its parts. Later reads need the current runtime.
    pub async fn open(savepoint: &Savepoint, operator: &OperatorDescription) -> Result<Self, InspectError> {
        let (url, groups) = (savepoint.url.clone(), savepoint.manifest.max_parallelism);
        let unreadable = |reason| {
            InspectError::Unreadable(format!(
                "cannot read operator '{}' of '{url}': {reason}",
                operator.uid
            ))
        };
        if operator.is_omitted {
            let reason = "its job had read all its input, and has not stored this state; set \
                          'table.exec.state.keep-after-end' to keep it";
            return Err(unreadable(reason.to_owned()));
        }
        let is_source = operator.kind() == "source";
        let fields = match &operator.details {
            _ if is_source => vec![
                Field::new("split", DataType::Utf8, true),
                Field::new("finished", DataType::Boolean, true),
                Field::new(
                    "split_watermark",
                    DataType::Timestamp(TimeUnit::Millisecond, None),
                    true,
                ),
                Field::new("split_position", DataType::Binary, true),
            ],
            Some(details) => {
                stored_fields(operator.kind(), details).map_err(|error| unreadable(error.to_string()))?
            }
            None => {
                return Err(unreadable(
                    "checkpoints in the format of release 0.1.0 do not describe their columns".to_owned(),
                ));
            }
        };
        let objects = Arc::new(StoredObjects::new(savepoint.store.clone()));
        let state = fetch_operator(&objects, &savepoint.manifest, &operator.uid).await;
        let state = state.map_err(|error| failed(&url, &error))?;
        let parallelism = state.vertices.values().map(|vertex| vertex.old_parallelism).sum();
        let step = groups.div_ceil(SPLITS).max(1);
        let cut = |own: Range<u32>| {
            own.clone()
                .step_by(step as usize)
                .map(move |first| first..own.end.min(first + step))
        };
        let splits = (0..parallelism).flat_map(|subtask| cut(range_of(subtask, groups, parallelism)));
        Ok(Self {
            fields,
            operator: operator.clone(),
            url,
            state,
            objects,
            groups,
            splits: splits.take(if is_source { 1 } else { usize::MAX }).collect(),
        })
    }

    pub fn split_count(&self) -> usize {
        self.splits.len()
    }

    /// The rows of a split, always in the same order. With the canonical bytes of some keys, the rows of other keys may be left
    /// out. It blocks.
    pub fn read(&self, split: usize, wanted: Option<&BTreeSet<Vec<u8>>>) -> Result<StoredRows, InspectError> {
        let groups = self.splits[split].clone();
        let keys = wanted.map(|wanted| {
            let mut keys = KeyBatch::default();
            let own = wanted
                .iter()
                .filter(|key| groups.contains(&key_group(key_hash(key), self.groups)));
            own.for_each(|key| keys.push(key));
            keys
        });
        if keys.as_ref().is_some_and(|keys| keys.hashes.is_empty()) {
            return Ok(StoredRows::default());
        }
        self.read_groups(groups, keys.as_ref())
            .map_err(|error| match self.objects.failure() {
                Some(failure) => failed(&self.url, &failure),
                None => InspectError::Unreadable(format!(
                    "cannot read operator '{}' of '{}': {error}",
                    self.operator.uid, self.url
                )),
            })
    }

    fn read_groups(&self, groups: Range<u32>, keys: Option<&KeyBatch>) -> Result<StoredRows, StateError> {
        let Some(vertex) = self.state.vertices.values().next() else {
            return Ok(StoredRows::default());
        };
        let (state, uid) = (VertexState::of(&self.state, vertex), self.operator.uid.as_str());
        let Some(details) = self
            .operator
            .details
            .as_ref()
            .filter(|_| self.operator.kind() != "source")
        else {
            return Ok(split_rows(state, uid));
        };
        let mut backend = StateBackend::of(&Configuration::new(), self.groups)?;
        backend.owner.groups = groups.clone();
        backend.history = Arc::new(
            state
                .history(uid, &OperatorMapping::default())
                .map_err(StateError::storage)?,
        );
        let restored = RestoredState {
            checkpoint: state.checkpoint,
            stored: state.stored_table(uid, &groups).map_err(StateError::storage)?,
            check_cancelled: &|| Ok(()),
            keyed: &mut state.keyed(uid, groups.clone()),
            groups,
            watermark_ms: NO_WATERMARK,
            reached: BTreeMap::new(),
        };
        stored_rows(self.operator.kind(), details, &backend, restored, keys)
    }
}

fn split_rows<'a>(state: VertexState<'a>, uid: &'a str) -> StoredRows {
    let splits = state.splits(uid);
    let watermarks = splits
        .iter()
        .map(|split| Some(split.watermark_ms).filter(|at_ms| *at_ms != NO_WATERMARK));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(StringArray::from_iter_values(
            splits.iter().map(|split| &split.split_id),
        )),
        Arc::new(
            splits
                .iter()
                .map(|split| Some(split.finished))
                .collect::<BooleanArray>(),
        ),
        Arc::new(watermarks.collect::<TimestampMillisecondArray>()),
        Arc::new(BinaryArray::from_iter_values(
            splits.iter().map(|split| &split.position),
        )),
    ];
    StoredRows {
        keys: splits.len() as u64,
        batches: vec![columns],
    }
}
