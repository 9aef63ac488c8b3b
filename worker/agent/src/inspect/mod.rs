//! Reads savepoints and retained checkpoints without a job: `holdfast state inspect`, and the connector `savepoint`.

mod keys;
mod operator;
mod table;

pub use holdfast_dataflow::connector::ConnectorRegistry;
pub use table::with_savepoints;

use arrow::array::{ArrayRef, Int32Array, Int64Array, RecordBatch, StringArray};
use holdfast_dataflow::compatibility::{JobDescription, OperatorDescription};
use holdfast_dataflow::identity::OperatorIdentity;
use holdfast_storage::StoreSettings;
use holdfast_storage::savepoint::{Savepoint, SavepointError, operator_bytes};
use operator::StoredOperator;
use std::fmt::Write;
use std::sync::Arc;

/// Why stored state cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The savepoint cannot be opened.
    #[error(transparent)]
    Savepoint(#[from] SavepointError),
    /// It is corrupt, or does not have what was asked for.
    #[error("{0}")]
    Unreadable(String),
    /// The storage does not answer.
    #[error("{0}")]
    Unavailable(String),
}

/// What a savepoint or a checkpoint holds.
#[derive(Debug, Clone)]
pub struct SavepointInventory {
    pub url: String,
    /// The job's name, if it is a savepoint.
    pub job_name: Option<String>,
    /// The number of its checkpoint.
    pub checkpoint: u64,
    /// When that began, in milliseconds since 1970.
    pub triggered_ms: u64,
    /// The number of key groups.
    pub max_parallelism: u32,
    /// The operators that have state.
    pub operators: Vec<OperatorInventory>,
}

/// One operator of an [`SavepointInventory`].
#[derive(Debug, Clone)]
pub struct OperatorInventory {
    /// For `operator.uid`.
    pub uid: String,
    pub name: String,
    /// Its lines of the script.
    pub lines: Vec<u32>,
    /// Its keys, or a source's splits; `None` if the checkpoint does not describe its state.
    pub keys: Option<u64>,
    /// The size of its state in storage.
    pub bytes: u64,
    /// Declares the table that has its rows, if they can be read.
    pub create_table: Option<String>,
}

/// Release 0.1.0 stored only uids.
fn description_of(savepoint: &Savepoint) -> Result<JobDescription, InspectError> {
    let manifest = &savepoint.manifest;
    if manifest.description.is_empty() {
        let identities = manifest.vertices.iter().flat_map(|vertex| {
            vertex
                .operator_uids
                .iter()
                .enumerate()
                .map(|(index, uid)| OperatorIdentity {
                    state: vertex
                        .state_signatures
                        .get(index)
                        .map(|meaning| meaning.state.clone())
                        .unwrap_or_default(),
                    ..OperatorIdentity::unknown(uid)
                })
        });
        return Ok(JobDescription::of_identities(identities));
    }
    JobDescription::decode(&manifest.description).map_err(|error| {
        InspectError::Unreadable(format!(
            "the description in '{}' is corrupt: {error}",
            savepoint.url
        ))
    })
}

fn stateful(description: &JobDescription) -> impl Iterator<Item = &OperatorDescription> {
    description
        .operators
        .iter()
        .filter(|operator| operator.has_state() && operator.kind() != "sink")
}

/// Lists a savepoint's operators. It reads all state to count the keys, a few key groups at a time.
///
/// # Errors
/// See [`InspectError`].
pub async fn inventory(location: &str, stores: &StoreSettings) -> Result<SavepointInventory, InspectError> {
    let savepoint = Savepoint::open(location, stores).await?;
    let bytes = operator_bytes(&savepoint.store, &savepoint.manifest)
        .await
        .map_err(|error| savepoint.error(error))?;
    let mut operators = Vec::new();
    for operator in stateful(&description_of(&savepoint)?) {
        let mut listed = OperatorInventory {
            uid: operator.uid.clone(),
            name: operator.name.clone(),
            lines: operator.lines.clone(),
            keys: None,
            bytes: bytes.get(&operator.uid).copied().unwrap_or(0),
            create_table: None,
        };
        if !operator.is_omitted && (operator.details.is_some() || operator.kind() == "source") {
            let stored = StoredOperator::open(&savepoint, operator).await?;
            listed.create_table = Some(create_table(&savepoint.url, &operator.uid, &stored));
            let count = move || {
                (0..stored.split_count())
                    .map(|split| Ok(stored.read(split, None)?.keys))
                    .sum()
            };
            let keys: Result<u64, InspectError> = holdfast_runtime::blocking(count)
                .await
                .map_err(|panic| InspectError::Unreadable(panic.to_string()))?;
            listed.keys = Some(keys?);
        }
        operators.push(listed);
    }
    let manifest = savepoint.manifest;
    Ok(SavepointInventory {
        url: savepoint.url,
        job_name: manifest.savepoint.map(|savepoint| savepoint.job_name),
        checkpoint: manifest.checkpoint,
        triggered_ms: manifest.triggered_ms,
        max_parallelism: manifest.max_parallelism,
        operators,
    })
}

/// The rows of `savepoint_metadata`.
async fn metadata(savepoint: &Savepoint) -> Result<RecordBatch, InspectError> {
    let (manifest, description) = (&savepoint.manifest, description_of(savepoint)?);
    let bytes = operator_bytes(&savepoint.store, manifest)
        .await
        .map_err(|error| savepoint.error(error))?;
    let operators = || stateful(&description);
    let texts = |of: fn(&OperatorDescription) -> &str| {
        Arc::new(StringArray::from_iter_values(operators().map(of))) as ArrayRef
    };
    let longs = |of: &dyn Fn(&str) -> u64| {
        Arc::new(Int64Array::from_iter_values(
            operators().map(|operator| of(&operator.uid).cast_signed()),
        )) as ArrayRef
    };
    let ints = |of: &dyn Fn(&String) -> u32| {
        Arc::new(Int32Array::from_iter_values(
            operators().map(|operator| of(&operator.uid).cast_signed()),
        )) as ArrayRef
    };
    let parallelism = ints(&|uid| {
        let vertex = manifest
            .vertices
            .iter()
            .find(|vertex| vertex.operator_uids.contains(uid));
        vertex.map_or(0, |vertex| vertex.parallelism)
    });
    let columns = [
        ("checkpoint-id", longs(&|_| manifest.checkpoint)),
        ("operator-name", texts(|operator| &operator.name)),
        ("operator-uid", texts(|operator| &operator.uid)),
        (
            "operator-uid-hash",
            texts(|operator| operator.uid.rsplit('-').next().unwrap_or_default()),
        ),
        ("operator-parallelism", parallelism.clone()),
        ("operator-max-parallelism", ints(&|_| manifest.max_parallelism)),
        ("operator-subtask-state-count", parallelism),
        ("operator-coordinator-state-size-in-bytes", longs(&|_| 0)),
        (
            "operator-total-size-in-bytes",
            longs(&|uid| bytes.get(uid).copied().unwrap_or(0)),
        ),
    ];
    RecordBatch::try_from_iter(columns).map_err(|error| InspectError::Unreadable(error.to_string()))
}

fn create_table(url: &str, uid: &str, stored: &StoredOperator) -> String {
    let mut text = format!("CREATE TABLE `{}` (", uid.replace('-', "_"));
    for (index, field) in stored.fields.iter().enumerate() {
        let (name, ty) = (
            field.name().replace('`', "``"),
            holdfast_sql::type_name(field.data_type()),
        );
        let _ = write!(text, "{}\n  `{name}` {ty}", if index == 0 { "" } else { "," });
    }
    let path = url.replace('\'', "''");
    text + &format!(
        "\n) WITH (\n  'connector' = 'savepoint',\n  'state.path' = '{path}',\n  'operator.uid' = '{uid}'\n);"
    )
}
