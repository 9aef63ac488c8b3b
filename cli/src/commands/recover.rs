//! `recover`: a new, empty cluster takes over the jobs of one whose coordinators have lost their disks.

use crate::args::{OutputFormat, RecoverArgs};
use crate::client::connect;
use crate::client::script::{SqlScript, read_script};
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{TerminalTable, colours, or_dash, plural, shortened, timestamp};
use holdfast_common::secrets::is_masked;
use holdfast_common::{ClusterId, JobId};
use holdfast_coordinator::recovery::{Survivor, is_original};
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestRequest};
use holdfast_rest::model::{LostCluster, RecoverJobRequest, RecoveredJob, RecoveryOutcome, TakeoverRequest};
use holdfast_sql::without_stored_definitions;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeSet;

/// What the user has brought.
struct RecoveryInputs<'a> {
    args: &'a RecoverArgs,
    scripts: Vec<String>,
    survivor: Option<Survivor>,
}

/// `recover`.
pub async fn recover(args: &RecoverArgs) -> Result<Exit, CliError> {
    let inputs = RecoveryInputs::read(args).await?;
    let client = connect::connect(&args.target)?;
    let request = TakeoverRequest {
        cluster: args
            .cluster
            .or(inputs.survivor.as_ref().map(|survivor| survivor.cluster)),
        dry_run: args.dry_run,
    };
    let lost: LostCluster = post(&client, "/v1/recovery".to_owned(), &request).await?;
    let mut jobs = Vec::new();
    let mut errors = Vec::new();
    for id in inputs.jobs_of(&lost) {
        // One damaged record must not keep the other jobs down.
        match inputs.recover_job(&client, lost.cluster, id).await {
            Ok(job) => jobs.push(job),
            Err(failure) => errors.push(format!("job {id} is not recovered: {}", failure.message)),
        }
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
    match args.target.output {
        OutputFormat::Json => print_json(
            &json!({ "cluster": lost.cluster, "dry_run": args.dry_run, "jobs": jobs, "errors": errors }),
        )?,
        OutputFormat::Table => print(&report(lost.cluster, &jobs, args.dry_run)),
    }
    match errors.is_empty() {
        true => Ok(Exit::Ok),
        false => Err(CliError::error(errors.join("\n"))),
    }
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
        let survivor = args
            .from_disk
            .as_deref()
            .map(Survivor::read)
            .transpose()
            .map_err(CliError::invalid)?;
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
        cluster: ClusterId,
        id: JobId,
    ) -> Result<RecoveredJob, CliError> {
        let path = format!("/v1/recovery/{cluster}/jobs/{id}");
        let mut request = RecoverJobRequest {
            dry_run: self.args.dry_run,
            scripts: Vec::new(),
            surviving_record: self.survivor.as_ref().and_then(|survivor| survivor.record(id)),
            assume_committed: self.args.assume_committed.contains(&id),
        };
        let job: RecoveredJob = post(client, path.clone(), &request).await?;
        let mut known: Vec<&str> = self.scripts.iter().map(String::as_str).collect();
        known.extend(self.survivor.iter().flat_map(|survivor| survivor.scripts(id)));
        let original = |masked: &String| {
            known
                .iter()
                .filter(|script| is_original(script, masked))
                .min_by_key(|script| is_masked(script))
                .map(ToString::to_string)
        };
        request.scripts = job.masked_scripts.iter().filter_map(original).collect();
        match request.scripts.is_empty() {
            true => Ok(job),
            false => post(client, path, &request).await,
        }
    }
}

async fn post<T: DeserializeOwned>(
    client: &RestClient,
    path: String,
    request: &impl Serialize,
) -> Result<T, CliError> {
    let body = serde_json::to_vec(request).map_err(CliError::failed)?;
    let call = RestRequest::new(Method::POST, path, Idempotency::Idempotent)
        .header("content-type", "application/json");
    Ok(client.read(&call.body(body).slow()).await?)
}

fn report(cluster: ClusterId, jobs: &[RecoveredJob], is_dry_run: bool) -> String {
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
