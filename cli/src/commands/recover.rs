//! `recover`: a new, empty cluster takes over the jobs of one whose coordinators have lost their disks.

use super::{print, print_json, read_script};
use crate::args::{Output, Target};
use crate::connect;
use crate::exit::{Exit, Failure};
use crate::output::{Table, colours, moment, or_dash, several, shortened};
use crate::sql::Script;
use holdfast_common::{ClusterId, JobId};
use holdfast_coordinator::recovery::{Survivor, is_original};
use holdfast_rest::client::{Idempotency, RestClient, RestRequest};
use holdfast_rest::model::{LostCluster, RecoverJobRequest, RecoveredJob, RecoveryOutcome, TakeoverRequest};
use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;

/// Of `recover`.
#[derive(Debug, clap::Args)]
pub struct RecoverArgs {
    /// List what would be recovered, and change nothing
    #[arg(long)]
    pub dry_run: bool,
    /// The lost cluster's id [default: the one in snapshot storage that has this cluster's name]
    #[arg(long, value_name = "ID")]
    pub cluster: Option<ClusterId>,
    /// A script with secrets, which snapshot storage has only masked; may be repeated
    #[arg(long = "script", value_name = "FILE.sql")]
    pub scripts: Vec<PathBuf>,
    /// The data directory of a stopped coordinator of the lost cluster; it has the scripts with their secrets
    #[arg(long, value_name = "DIR", conflicts_with = "cluster")]
    pub from_disk: Option<PathBuf>,
    /// Do not commit this job's newest checkpoint again: its output is visible, and was moved away since; may be repeated
    #[arg(long, value_name = "JOB_ID")]
    pub assume_committed: Vec<JobId>,
    /// The new cluster
    #[command(flatten)]
    pub target: Target,
}

/// What the user has brought.
struct Inputs<'a> {
    args: &'a RecoverArgs,
    scripts: Vec<String>,
    survivor: Option<Survivor>,
}

/// `recover`.
pub async fn recover(args: &RecoverArgs) -> Result<Exit, Failure> {
    let inputs = Inputs::read(args)?;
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
            "snapshot storage has the scripts of {} only with masked secrets; repeat the command with --script FILE for each. \
             A script must differ in its secrets alone from the masked one, which --output json shows",
            several(masked, "job")
        ));
    }
    match args.target.output {
        Output::Json => print_json(
            &json!({ "cluster": lost.cluster, "dry_run": args.dry_run, "jobs": jobs, "errors": errors }),
        )?,
        Output::Table => print(&report(lost.cluster, &jobs, args.dry_run)),
    }
    match errors.is_empty() {
        true => Ok(Exit::Ok),
        false => Err(Failure::error(errors.join("\n"))),
    }
}

impl<'a> Inputs<'a> {
    fn read(args: &'a RecoverArgs) -> Result<Self, Failure> {
        let mut scripts = Vec::new();
        for file in &args.scripts {
            // A file with several INSERTs became a script for each job.
            let text = read_script(file)?;
            let cut = Script::default().then_typed(&text);
            let cut =
                cut.map_err(|failure| Failure::usage(format!("{}: {}", file.display(), failure.message)))?;
            scripts.extend(cut.agenda.scripts().map(ToString::to_string));
            scripts.push(text);
        }
        let survivor = args
            .from_disk
            .as_deref()
            .map(Survivor::read)
            .transpose()
            .map_err(|error| Failure::usage(error.to_string()))?;
        if survivor.as_ref().is_some_and(|survivor| !survivor.has_records()) {
            say!(
                "note: this disk's cluster stored no job records. What it decided after the disk's last entry is lost, and \
                 an older version does not notice the takeover: stop all its processes"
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
    ) -> Result<RecoveredJob, Failure> {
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
                .find(|script| is_original(script, masked))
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
) -> Result<T, Failure> {
    let body = serde_json::to_vec(request).map_err(|error| Failure::error(error.to_string()))?;
    let call = RestRequest::new(Method::POST, path, Idempotency::Idempotent)
        .header("content-type", "application/json");
    Ok(client.read(&call.body(body).slow()).await?)
}

fn report(cluster: ClusterId, jobs: &[RecoveredJob], is_dry_run: bool) -> String {
    let mut table = Table::new(&["JOB", "NAME", "CHECKPOINT", "TAKEN", "SLOTS", "OUTCOME"]);
    let (ended, live): (Vec<&RecoveredJob>, Vec<&RecoveredJob>) =
        jobs.iter().partition(|job| job.outcome == RecoveryOutcome::Ended);
    for job in &live {
        let outcome = match job.outcome {
            RecoveryOutcome::Resumes => "resumes",
            RecoveryOutcome::Stops | RecoveryOutcome::Ended => "completes its stop",
            RecoveryOutcome::Present => "is here already",
            RecoveryOutcome::NeedsScript => "needs --script",
        };
        table.row([
            job.jid.to_string(),
            shortened(&job.name, 32),
            or_dash(job.checkpoint),
            or_dash(
                job.checkpoint_triggered_ms
                    .map(|at_ms| moment(at_ms.cast_signed())),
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
    let counts = format!("{} to resume, {} ended", several(resumed, "job"), ended.len());
    match is_dry_run {
        true => format!("{table}dry run for cluster {cluster}: {counts}; nothing was changed\n"),
        false => format!("{table}cluster {cluster} is taken over: {counts}\n"),
    }
}
