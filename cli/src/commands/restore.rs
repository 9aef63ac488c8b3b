//! The part of `recover` that restores the catalogs, the key-value store and ZooKeeper's tree.

use super::backup::{data_of, read_remote};
use crate::args::RecoverArgs;
use crate::error::CliError;
use crate::output::{counted, printable, span, timestamp};
use holdfast_common::catalog::StoredDefinitions;
use holdfast_common::clock::{Clock, SystemClock};
use holdfast_common::secrets::{hide_script, is_masked};
use holdfast_coordinator::recovery::{Survivor, backup_summary};
use holdfast_machine::State;
use holdfast_machine::backup::RestorableData;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestError, RestRequest};
use holdfast_rest::model::{
    BackupSummary, CatalogListing, ListedDefinition, LostCluster, RestoreCommitRequest, RestoreRequest,
    RestoreResponse,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// The size of a request, and so of a log entry.
const CHUNK_BYTES: usize = 512 << 10;

/// What has become of a lost cluster's data.
#[derive(Serialize)]
pub struct RestoreReport {
    /// Where the copy is from.
    origin: String,
    source: BackupSummary,
    age_ms: u64,
    already_restored: bool,
    dropped_sessions: u64,
    dropped_ephemerals: u64,
    /// Not restored, and missing in the cluster.
    masked_definitions: Vec<ListedDefinition>,
}

/// A state's data, ready to be sent.
pub struct PreparedRestore {
    data: RestorableData,
    /// What is sent.
    pub summary: BackupSummary,
    masked: Vec<ListedDefinition>,
}

impl PreparedRestore {
    /// A definition with masked secrets is replaced by its original among `originals`, or else left out.
    pub fn of(state: &State, originals: &StoredDefinitions) -> Self {
        let mut data = RestorableData::of(state);
        let mut masked = Vec::new();
        data.definitions.retain(|key, sql| {
            if let Some(original) = originals
                .get(key)
                .filter(|original| hide_script(original) == **sql)
            {
                *sql = Arc::clone(original);
            }
            let has_mask = is_masked(sql);
            masked.extend(has_mask.then(|| ListedDefinition {
                key: key.clone(),
                sql: sql.to_string(),
            }));
            !has_mask
        });
        let summary = BackupSummary {
            definitions: data.definitions.len() as u64,
            ..backup_summary(state, &data.source)
        };
        Self {
            data,
            summary,
            masked,
        }
    }

    /// Restores the data, or in a dry run checks that the cluster would accept it.
    pub async fn send(&self, client: &RestClient, dry_run: bool) -> Result<RestoreResponse, CliError> {
        let source = self.summary;
        // An empty backup restores nothing, and so has no obstacle.
        if source.zxid == 0 && source.keys == 0 && source.definitions == 0 {
            return Ok(RestoreResponse {
                already_restored: false,
            });
        }
        let response: RestoreResponse =
            post(client, "/v1/restore", &RestoreRequest { source, dry_run }).await?;
        if dry_run || response.already_restored {
            return Ok(response);
        }
        let (mut offset, mut crc32c) = (0, 0);
        for chunk in self.data.chunks(CHUNK_BYTES) {
            let request = RestRequest::new(
                Method::PUT,
                format!("/v1/restore/chunks/{offset}"),
                Idempotency::Idempotent,
            );
            offset += chunk.len();
            crc32c = crc32c::crc32c_append(crc32c, &chunk);
            client.call(&request.body(chunk).slow()).await?;
        }
        let position = source.position;
        post::<serde_json::Value>(
            client,
            "/v1/restore/commit",
            &RestoreCommitRequest { position, crc32c },
        )
        .await?;
        Ok(response)
    }
}

/// Sends a request of a recovery, each of which can be repeated.
pub async fn post<T: DeserializeOwned>(
    client: &RestClient,
    path: &str,
    request: &impl Serialize,
) -> Result<T, RestError> {
    let call = RestRequest::new(Method::POST, path, Idempotency::Idempotent)
        .header("content-type", "application/json");
    client.read(&call.body(serde_json::to_vec(request)?).slow()).await
}

/// Restores the backup file that the user has named, or else the newest copy. `None` if there is none.
pub async fn restore(
    client: &RestClient,
    args: &RecoverArgs,
    local: Option<&Survivor>,
    lost: Option<&LostCluster>,
) -> Result<Option<RestoreReport>, CliError> {
    let stored = match lost {
        Some(lost) => newer_stored(client, args, local, lost).await?,
        None => None,
    };
    let (origin, state) = match (&stored, local, &args.from_backup) {
        (Some(stored), ..) => (
            format!("backup {} in snapshot storage", stored.position()),
            &stored.state,
        ),
        (None, Some(local), Some(file)) => (format!("the backup {}", file.display()), &local.state),
        (None, Some(local), None) => ("the surviving disk".to_owned(), &local.state),
        (None, None, _) => return Ok(None),
    };
    let prepared = PreparedRestore::of(
        state,
        &local.map_or(state, |local| &local.state).catalog.definitions,
    );
    let response = prepared.send(client, args.dry_run).await?;
    let mut masked_definitions = prepared.masked;
    if !masked_definitions.is_empty() {
        let current: CatalogListing = client.read(&RestRequest::get("/v1/catalog")).await?;
        masked_definitions.retain(|masked| current.definitions.iter().all(|known| known.key != masked.key));
    }
    let stats = state.zookeeper.stats();
    Ok(Some(RestoreReport {
        origin,
        source: prepared.summary,
        age_ms: SystemClock.now_ms().saturating_sub(state.now_ms),
        already_restored: response.already_restored,
        dropped_sessions: stats.sessions,
        dropped_ephemerals: stats.ephemerals,
        masked_definitions,
    }))
}

/// The newest intact backup in snapshot storage, if it takes precedence.
async fn newer_stored(
    client: &RestClient,
    args: &RecoverArgs,
    local: Option<&Survivor>,
    lost: &LostCluster,
) -> Result<Option<Survivor>, CliError> {
    let is_newer = |position: &&u64| local.is_none_or(|local| **position > local.state.position());
    for position in lost.backups.iter().rev().filter(is_newer) {
        if args.from_backup.is_some() {
            notify!(
                "note: snapshot storage has a newer backup than the file, which `recover` uses without --from-backup"
            );
            break;
        }
        match read_remote(
            client,
            &format!("/v1/recovery/{}/backups/{position}", lost.cluster),
        )
        .await?
        {
            Ok(stored) => return Ok(Some(stored)),
            Err(error) => notify!("WARNING: backup {position} in snapshot storage is refused: {error}"),
        }
    }
    match local.is_none() && !lost.backups.is_empty() {
        true => Err(CliError::error(
            "every backup in snapshot storage is corrupt; use --from-backup or --from-disk",
        )),
        false => Ok(None),
    }
}

impl RestoreReport {
    /// What the user still has to do.
    pub fn error(&self) -> Option<String> {
        let keys: Vec<String> = self
            .masked_definitions
            .iter()
            .map(|masked| masked.key.to_string())
            .collect();
        (!keys.is_empty()).then(|| {
            format!(
                "the backup has masked secrets in {}; create these definitions again, which --output json shows",
                printable(&keys.join(", "))
            )
        })
    }

    pub fn text(&self, is_dry_run: bool) -> String {
        let verb = match (self.already_restored, is_dry_run) {
            (true, _) => "an earlier run has restored",
            (false, true) => "would restore",
            (false, false) => "restored",
        };
        let mut text = format!(
            "{verb} {} from {}, as of {} UTC ({} ago)\n",
            data_of(&self.source),
            self.origin,
            timestamp(self.source.time_ms.cast_signed()),
            span(self.age_ms)
        );
        if self.dropped_sessions > 0 {
            let ephemerals = counted(self.dropped_ephemerals, "ephemeral node");
            text += &format!(
                "not restored: {} with {ephemerals}\n",
                counted(self.dropped_sessions, "ZooKeeper session")
            );
        }
        if self.source.znodes > 0 {
            text += "note: Flink's checkpoint pointers in the tree go stale within seconds. If a Flink job ran on after that time, \
                     start it from its latest retained checkpoint or a savepoint\n";
        }
        text
    }
}
