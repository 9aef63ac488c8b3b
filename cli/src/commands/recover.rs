//! `recover`: a new, empty cluster takes over the data and the jobs of one whose coordinators have lost their disks.

use super::backup::read_local;
use super::restore::{PreparedRestore, RestoreReport, post, restore};
use crate::args::{OutputFormat, RecoverArgs};
use crate::client::connect;
use crate::client::script::{SqlScript, read_script};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{TerminalTable, colours, or_dash, plural, shortened, timestamp};
use holdfast_common::secrets::is_masked;
use holdfast_common::{JobId, layout};
use holdfast_coordinator::recovery::{Survivor, is_original};
use holdfast_dataflow::udf::artifacts_in;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestError, RestRequest, StatusCode};
use holdfast_rest::model::{LostCluster, RecoverJobRequest, RecoveredJob, RecoveryOutcome, TakeoverRequest};
use holdfast_sql::without_stored_definitions;
use serde_json::json;
use std::collections::BTreeSet;

const NO_BACKUP: &str = "snapshot storage has no backup, so no catalogs, keys or znodes are restored\n";

struct RecoveryInputs<'a> {
    args: &'a RecoverArgs,
    scripts: Vec<String>,
    survivor: Option<Survivor>,
}

pub async fn recover(args: &RecoverArgs) -> Result<Exit, CliError> {
    if args.start_empty {
        return start_empty(args).await;
    }
    let inputs = RecoveryInputs::read(args).await?;
    let client = connect::connect(&args.target)?;
    let survivor = inputs.survivor.as_ref();
    if let Some(backup) = survivor.filter(|_| args.from_backup.is_some()) {
        // A takeover cannot be undone, so a cluster that cannot take the backup does not begin one.
        let prepared = PreparedRestore::of(&backup.state, &backup.state.catalog.definitions);
        prepared
            .send(&client, true)
            .await
            .map_err(|error| error.context("nothing was changed"))?;
    }
    let mut errors = Vec::new();
    let lost = take_over(&client, args, survivor, &mut errors).await?;
    // Before the jobs, which take secrets from the catalogs.
    let data = restore(&client, args, survivor, lost.as_ref()).await;
    // A client would otherwise write to the empty tree before the next try.
    let ends_wait = data.is_ok() && !args.dry_run;
    let data = data.unwrap_or_else(|failure| {
        errors.push(format!(
            "the catalogs, the key-value store and ZooKeeper's tree are not restored: {}. A cluster that waits for its recovery \
             serves no new jobs, keys or znodes until they are, or until `holdfast recover --start-empty`",
            failure.message
        ));
        None
    });
    errors.extend(data.as_ref().and_then(RestoreReport::error));
    let data_text = match &data {
        Some(data) => data.text(args.dry_run),
        None if errors.is_empty() => NO_BACKUP.to_owned(),
        None => String::new(),
    };
    let mut jobs = Vec::new();
    if let Some(lost) = &lost {
        for id in inputs.jobs_of(lost) {
            // One damaged record must not keep the other jobs down.
            match inputs.recover_job(&client, lost, id).await {
                Ok(job) => jobs.push(job),
                Err(failure) => errors.push(format!("job {id} is not recovered: {}", failure.message)),
            }
        }
    }
    if ends_wait && let Err(failure) = end_wait(&client).await {
        errors.push(format!(
            "the cluster may still refuse clients; repeat the command: {}",
            failure.message
        ));
    }
    let masked = jobs
        .iter()
        .filter(|job| job.outcome == RecoveryOutcome::NeedsScript)
        .count();
    if masked > 0 {
        errors.push(format!(
            "the scripts of {} have masked secrets in snapshot storage; repeat the command with --script FILE for \
             each. A script may differ only in its secrets from the masked one, which --output json shows",
            plural(masked, "job")
        ));
    }
    let has_masked_definition = |sql: &String| is_masked(&sql[without_stored_definitions(sql).len()..]);
    if jobs
        .iter()
        .flat_map(|job| &job.masked_scripts)
        .any(has_masked_definition)
    {
        errors.push(
            "secrets of a persistent catalog need no --script: create its definitions in this cluster as the jobs \
             have them, and repeat the command".to_owned(),
        );
    }
    let cluster = lost
        .as_ref()
        .map(|lost| lost.cluster)
        .or(survivor.map(|survivor| survivor.cluster));
    match (args.target.output, &lost) {
        (OutputFormat::Json, _) => print_json(&json!({
            "cluster": cluster,
            "dry_run": args.dry_run,
            "taken_over": lost.is_some() && !args.dry_run,
            "data": data,
            "jobs": jobs,
            "errors": errors,
        }))?,
        (OutputFormat::Table, Some(lost)) => print(&(data_text + &report(lost, &jobs, args.dry_run))),
        (OutputFormat::Table, None) => print(&data_text),
    }
    match errors.is_empty() {
        true => Ok(Exit::Ok),
        false => Err(CliError::error(errors.join("\n"))),
    }
}

/// Lets a new cluster serve clients. Returns whether it has waited.
async fn end_wait(client: &RestClient) -> Result<bool, CliError> {
    let request = RestRequest::new(Method::DELETE, "/v1/recovery/wait", Idempotency::Idempotent);
    Ok(client.call(&request).await?["was_waiting"] == true)
}

async fn start_empty(args: &RecoverArgs) -> Result<Exit, CliError> {
    let was_waiting = end_wait(&connect::connect(&args.target)?).await?;
    match args.target.output {
        OutputFormat::Json => print_json(&json!({ "was_waiting": was_waiting }))?,
        OutputFormat::Table if was_waiting => {
            print("the cluster no longer waits for a recovery, and serves clients\n")
        }
        OutputFormat::Table => print("the cluster does not wait for a recovery\n"),
    }
    Ok(Exit::Ok)
}

/// Fences the lost cluster in snapshot storage. `None` if the storage does not have it, which leaves only the survivor's data.
async fn take_over(
    client: &RestClient,
    args: &RecoverArgs,
    survivor: Option<&Survivor>,
    errors: &mut Vec<String>,
) -> Result<Option<LostCluster>, CliError> {
    let request = TakeoverRequest {
        cluster: args.cluster.or(survivor.map(|survivor| survivor.cluster)),
        dry_run: args.dry_run,
    };
    let reason = match post(client, "/v1/recovery?keep_waiting=true", &request).await {
        Err(RestError::Rejected { status, message }) if status == StatusCode::NOT_FOUND => message,
        lost => return Ok(Some(lost?)),
    };
    let Some(survivor) = survivor else {
        return Err(CliError::error(format!(
            "{reason}. Without snapshot storage, use --from-backup or --from-disk"
        )));
    };
    if !args.old_coordinators_gone && !args.dry_run {
        return Err(CliError::usage(format!(
            "nothing was changed: the lost cluster cannot be fenced, so its coordinators could serve clients beside this \
             cluster: {reason}. Make sure that they never run again, and confirm that with --old-coordinators-gone"
        )));
    }
    notify!(
        "note: the lost cluster is not fenced, so keep its coordinators stopped, and newer backups in its snapshot storage \
         are not considered: {reason}"
    );
    let live = survivor
        .state
        .jobs
        .values()
        .filter(|job| !job.status.is_terminal())
        .count();
    if live > 0 {
        errors.push(format!(
            "{} not recovered: {reason}. If that storage is permanently lost, start each job with `holdfast run \
             --from-savepoint`. To recover the jobs without their checkpoints instead, create the empty file '{}' in the new \
             storage, and repeat the command",
            plural(live, "running job"),
            layout::mark(survivor.cluster)
        ));
    }
    Ok(None)
}

impl<'a> RecoveryInputs<'a> {
    async fn read(args: &'a RecoverArgs) -> Result<Self, CliError> {
        let mut scripts = Vec::new();
        for file in &args.scripts {
            // A file with several INSERTs became a script for each job.
            let text = read_script(file)?;
            // It either creates the persistent definitions that it uses, or needs those of the cluster.
            let mut start = SqlScript::default();
            let cut = match start.then_statement(&text) {
                Ok(cut) => Ok(cut),
                Err(_) => start.then_typed(&text, &args.target).await,
            };
            let cut =
                cut.map_err(|failure| CliError::usage(format!("{}: {}", file.display(), failure.message)))?;
            scripts.extend(cut.analyzed.scripts().map(ToString::to_string));
            scripts.push(text);
        }
        let survivor = read_local(args.from_disk.as_deref(), args.from_backup.as_deref())?;
        if survivor.as_ref().is_some_and(|survivor| !survivor.has_records()) {
            notify!(
                "note: this disk's cluster stored no job records, so changes after the disk's last log entry are \
                 lost. An older version does not detect the takeover: stop all its processes"
            );
        }
        Ok(Self {
            args,
            scripts,
            survivor,
        })
    }

    fn jobs_of(&self, lost: &LostCluster) -> BTreeSet<JobId> {
        // A job without a record on a disk that is behind has ended, and was forgotten since.
        let current = self
            .survivor
            .iter()
            .filter(|survivor| survivor.position() >= lost.position);
        lost.jobs
            .iter()
            .copied()
            .chain(current.flat_map(Survivor::jobs))
            .collect()
    }

    async fn recover_job(
        &self,
        client: &RestClient,
        lost: &LostCluster,
        id: JobId,
    ) -> Result<RecoveredJob, CliError> {
        let path = format!("/v1/recovery/{}/jobs/{id}", lost.cluster);
        let mut request = RecoverJobRequest {
            dry_run: self.args.dry_run,
            scripts: Vec::new(),
            surviving_record: self.survivor.as_ref().and_then(|survivor| survivor.record(id)),
            assume_committed: self.args.assume_committed.contains(&id),
        };
        let job: RecoveredJob = post(client, &path, &request).await?;
        let mut known: Vec<&str> = self.scripts.iter().map(String::as_str).collect();
        known.extend(self.survivor.iter().flat_map(|survivor| survivor.scripts(id)));
        let original = |masked: &String| {
            // The job keeps its functions, also if their files have been rebuilt since.
            let pins = &masked[without_stored_definitions(masked).len()..];
            let with_pins: Vec<String> = match artifacts_in(masked).is_empty() {
                true => Vec::new(),
                false => known
                    .iter()
                    .map(|script| format!("{}{pins}", without_stored_definitions(script)))
                    .collect(),
            };
            known
                .iter()
                .copied()
                .chain(with_pins.iter().map(String::as_str))
                .filter(|script| is_original(script, masked))
                .min_by_key(|script| is_masked(script))
                .map(ToString::to_string)
        };
        request.scripts = job.masked_scripts.iter().filter_map(original).collect();
        match request.scripts.is_empty() {
            true => Ok(job),
            false => Ok(post(client, &path, &request).await?),
        }
    }
}

fn report(lost: &LostCluster, jobs: &[RecoveredJob], is_dry_run: bool) -> String {
    let cluster = lost.cluster;
    let mut table = TerminalTable::new(&["JOB", "NAME", "CHECKPOINT", "TAKEN", "SLOTS", "OUTCOME"]);
    let (ended, live): (Vec<&RecoveredJob>, Vec<&RecoveredJob>) =
        jobs.iter().partition(|job| job.outcome == RecoveryOutcome::Ended);
    for job in &live {
        let outcome = match job.outcome {
            RecoveryOutcome::Resumes => "resumes",
            RecoveryOutcome::Stops | RecoveryOutcome::Ended => "completes its stop",
            RecoveryOutcome::Present => "already recovered",
            RecoveryOutcome::NeedsScript => "needs --script",
        };
        table.row([
            job.jid.to_string(),
            shortened(&job.name, 32),
            or_dash(job.checkpoint),
            or_dash(
                job.checkpoint_triggered_ms
                    .map(|at_ms| timestamp(at_ms.cast_signed())),
            ),
            job.parallelism.to_string(),
            outcome.to_owned(),
        ]);
    }
    let table = if live.is_empty() {
        String::new()
    } else {
        table.render(colours()) + "\n"
    };
    let resumed = live
        .iter()
        .filter(|job| job.outcome == RecoveryOutcome::Resumes)
        .count();
    let counts = format!("{} to resume, {} ended", plural(resumed, "job"), ended.len());
    match is_dry_run {
        true => format!("{table}dry run for cluster {cluster}: {counts}; nothing was changed\n"),
        false => format!("{table}cluster {cluster} is taken over: {counts}\n"),
    }
}
