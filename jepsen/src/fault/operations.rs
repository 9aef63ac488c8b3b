//! Carries out an operation on a job through REST, as a patient operator would while the faults go on: a request is repeated
//! under the same id until it is answered, and followed to its end. [`crate::check::operations`] judges what came of it.

use super::process::installed;
use super::{FaultContext, Outcome, skipped};
use crate::check::events::note;
use crate::check::operations::{COMPLETED, FAILED, OPERATIONS, REFUSED, STUCK, wanted_status};
use crate::context::EndlessJob;
use crate::history::Event;
use crate::http::{HttpRequest, send_blocking};
use crate::model::queries::Query;
use crate::plan::operations::Operation;
use anyhow::Result;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Longest answer. A coordinator plans a script before it answers.
const ANSWER: Duration = Duration::from_secs(3);
const LOOK: Duration = Duration::from_millis(60);
/// For so long a request is repeated that the job's state or the slots do not allow yet.
const REFUSALS: Duration = Duration::from_secs(2);
/// For an operation to end after the faults have.
const AFTER_HEALING: Duration = Duration::from_secs(30);
const PARALLELISM_MAX: u64 = 4;

/// The operation has not ended long after the last fault. The text is the last answer.
struct Stuck(String);

/// One operation under way.
struct Operator<'a> {
    tools: &'a FaultContext,
    job: EndlessJob,
    /// The request's id.
    request: String,
    /// Set when the fault phase ends.
    deadline: Option<Instant>,
    /// Chooses the coordinator that is asked.
    turn: usize,
    /// What goes on record.
    event: Event,
}

pub(super) fn operate(
    tools: &FaultContext,
    step: u32,
    operation: Operation,
    job: u64,
    choice: u64,
) -> Result<Outcome> {
    let context = tools.cluster.context();
    let names: Vec<String> = context.jobs().into_keys().collect();
    let Some(name) = (job as usize).checked_rem(names.len()).map(|at| &names[at]) else {
        return skipped("no workload has an endless job");
    };
    let (Some(lease), Some(job)) = (
        tools.lease(std::slice::from_ref(name)),
        context.jobs().remove(name),
    ) else {
        return skipped("the job has another operation");
    };
    let event = note(0, "nemesis", OPERATIONS, operation.name()).with("name", name.as_str());
    let mut operator = Operator {
        tools,
        event: event.with("job", job.id.as_str()).with("since", context.now()),
        job,
        // As Flink's trigger ids.
        request: format!("{:016x}{step:016x}", tools.seed),
        deadline: None,
        turn: step as usize,
    };
    let ended = match operation {
        Operation::Savepoint => operator.savepoint(),
        Operation::Restore => operator.restore(choice),
        Operation::Update => operator.update(choice),
        Operation::UpdateFailing => operator.update_failing(choice),
        Operation::Rescale => operator.rescale(choice),
    };
    let status = ended.unwrap_or_else(|Stuck(answer)| {
        operator.event.error = Some(answer);
        STUCK
    });
    context.set_job(name, operator.job);
    context.record(Event {
        t: context.now(),
        ..operator.event.with("status", status)
    });
    let has_effect = status == wanted_status(operation);
    Ok(installed(
        vec![name.clone()],
        status,
        move || Ok(Some(has_effect)),
        Some(lease),
    ))
}

impl Operator<'_> {
    fn set(&mut self, name: &str, value: impl Into<Value>) {
        self.event.value.insert(name.to_owned(), value.into());
    }

    /// Waits before the next try, unless there is none.
    fn pause(&mut self, answer: impl ToString) -> Result<(), Stuck> {
        if self.tools.stopping()
            && Instant::now() > *self.deadline.get_or_insert(Instant::now() + AFTER_HEALING)
        {
            return Err(Stuck(answer.to_string()));
        }
        std::thread::sleep(LOOK);
        Ok(())
    }

    /// The leader if there is one, else each coordinator in turn.
    fn coordinator(&mut self) -> String {
        self.turn += 1;
        let all = self.tools.cluster.context().coordinators();
        self.tools
            .cluster
            .leader()
            .unwrap_or_else(|| all[self.turn % all.len()].name.clone())
    }

    /// Asks until the answer is as wanted.
    fn wait(&mut self, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Result<Value, Stuck> {
        loop {
            let name = self.coordinator();
            let answer = self.tools.cluster.rest(&name, "GET", path, ANSWER);
            if let Ok((200, body)) = &answer
                && let Ok(view) = serde_json::from_str(body)
                && is_wanted(&view)
            {
                return Ok(view);
            }
            self.pause(format!("{path}: {answer:?}"))?;
        }
    }

    /// Posts until the request is accepted; `None` if it is refused. One that got no answer may have had its effect, so it is
    /// never given up.
    fn post(&mut self, path: String, body: String) -> Result<Option<Value>, Stuck> {
        let key = self.request.clone();
        let post = HttpRequest {
            method: reqwest::Method::POST,
            path: &path,
            key: Some(&key),
            body: &body,
        };
        let (began, mut is_in_doubt) = (Instant::now(), false);
        loop {
            let (name, env) = (self.coordinator(), self.tools.cluster.env());
            let answer = env
                .place(&name)
                .and_then(|place| env.inside(&name, || send_blocking(place.rest, &post, ANSWER))?);
            match &answer {
                Ok((200..300, body)) => return Ok(Some(serde_json::from_str(body).unwrap_or_default())),
                Ok((400..500, body)) if !is_in_doubt && began.elapsed() > REFUSALS => {
                    self.event.error = Some(body.clone());
                    return Ok(None);
                }
                Ok((400..500, _)) => {}
                _ => is_in_doubt = true,
            }
            self.pause(format!("{}: {answer:?}", post.path))?;
        }
    }

    /// Asks for an operation on the job and follows it. The answer is its status in the end.
    fn carry_out(&mut self, route: &str, body: String) -> Result<&'static str, Stuck> {
        let job = format!("/v1/jobs/{}", self.job.id);
        if self.post(format!("{job}/{route}"), body)?.is_none() {
            return Ok(REFUSED);
        }
        let ended = self.wait(&format!("{job}/operations/{}", self.request), has_ended)?;
        self.set("checkpoint", ended["checkpoint"].clone());
        self.set("location", ended["location"].clone());
        Ok(self.status_of(&ended))
    }

    /// Records why an operation has failed, if it has.
    fn status_of(&mut self, ended: &Value) -> &'static str {
        self.event.error = ended["failure"].as_str().map(str::to_owned);
        if ended["status"] == COMPLETED {
            COMPLETED
        } else {
            FAILED
        }
    }

    fn take_savepoint(&mut self, route: &str) -> Result<(&'static str, String), Stuck> {
        let status = self.carry_out(route, json!({"triggerId": self.request}).to_string())?;
        Ok((status, self.event.text("location").unwrap_or_default().to_owned()))
    }

    fn savepoint(&mut self) -> Result<&'static str, Stuck> {
        let (status, location) = self.take_savepoint("savepoints")?;
        self.job
            .savepoints
            .extend((status == COMPLETED).then_some(location));
        Ok(status)
    }

    /// The new job has another parallelism, and in every second case another script. One in three claims the savepoint.
    fn restore(&mut self, choice: u64) -> Result<&'static str, Stuck> {
        let (status, location) = self.take_savepoint("stop")?;
        if status != COMPLETED {
            return Ok(status);
        }
        self.wait(&format!("/v1/jobs/{}", self.job.id), |job| {
            job["state"] == "FINISHED"
        })?;
        if choice.is_multiple_of(2) {
            self.job.script = self.job.script.edited(choice / 2);
        }
        self.job.script.parallelism = self.other_parallelism(self.job.script.parallelism, choice / 6);
        let claims = choice.is_multiple_of(3);
        self.job.restore_settings = format!(
            "SET 'execution.state-recovery.path' = '{location}';\nSET 'execution.state-recovery.claim-mode' = '{}';\n",
            if claims { "CLAIM" } else { "NO_CLAIM" }
        );
        let script = self.submitted_text();
        self.job.savepoints.extend((!claims).then_some(location));
        // The savepoint cannot be read while its disk has no power. The job is refused then, or fails before it starts.
        loop {
            if let Some(accepted) = self.post("/v1/jobs".to_owned(), script.clone())? {
                let successor = accepted["jobid"].as_str().unwrap_or_default();
                let job = self.wait(&format!("/v1/jobs/{successor}"), |job| {
                    job["state"] == "RUNNING" || job["state"] == FAILED
                })?;
                if job["state"] != FAILED {
                    self.set("successor", successor);
                    successor.clone_into(&mut self.job.id);
                    break;
                }
                self.event.error = Some(format!("job {successor} has failed to start"));
                self.request = format!("after-{successor}");
            }
            self.pause(self.event.error.clone().unwrap_or_default())?;
        }
        let path = format!("/v1/jobs/{}/operations", self.job.id);
        let list = self.wait(&path, |list| has_ended(&list["operations"][0]))?;
        Ok(self.status_of(&list["operations"][0]))
    }

    fn update(&mut self, choice: u64) -> Result<&'static str, Stuck> {
        let edited = self.job.script.edited(choice);
        let status = self.carry_out("updates", edited.text())?;
        if status == COMPLETED {
            self.job.script = edited;
            self.job.restore_settings.clear();
        }
        self.note_script()?;
        Ok(status)
    }

    fn update_failing(&mut self, choice: u64) -> Result<&'static str, Stuck> {
        let status = self.carry_out("updates", self.job.script.edited(choice).failing_text())?;
        self.note_script()?;
        Ok(status)
    }

    fn submitted_text(&self) -> String {
        format!("{}{}", self.job.restore_settings, self.job.script.text())
    }

    /// Records whether the job has the script that the update's outcome implies.
    fn note_script(&mut self) -> Result<(), Stuck> {
        let error = self.event.error.take();
        let explained = self.post(
            format!("/v1/jobs/{}/updates/explain", self.job.id),
            self.submitted_text(),
        )?;
        self.event.error = error;
        self.set(
            "as_told",
            explained.map(|explained| explained["unchanged"] == true),
        );
        Ok(())
    }

    fn rescale(&mut self, choice: u64) -> Result<&'static str, Stuck> {
        let from = self.parallelism()?;
        let to = self.other_parallelism(from, choice);
        let status = self.carry_out(
            "rescales",
            json!({"parallelism": to, "triggerId": self.request}).to_string(),
        )?;
        self.set("from", from);
        self.set("to", to);
        if status == COMPLETED {
            let now = self.parallelism()?;
            // A sort runs in one subtask at any parallelism, and so do its source and its sink.
            let is_sort = self.event.text("name") == Some(Query::Sort.name());
            self.set("as_told", now == if is_sort { 1 } else { to });
        }
        Ok(status)
    }

    fn parallelism(&mut self) -> Result<u64, Stuck> {
        let greatest = |job: &Value| {
            job["vertices"]
                .as_array()?
                .iter()
                .filter_map(|vertex| vertex["parallelism"].as_u64())
                .max()
        };
        let job = self.wait(&format!("/v1/jobs/{}", self.job.id), |job| {
            greatest(job).is_some()
        })?;
        Ok(greatest(&job).unwrap_or(1))
    }

    /// One for which all jobs together have slots.
    fn other_parallelism(&self, now: u64, choice: u64) -> u64 {
        let context = self.tools.cluster.context();
        let most =
            (u64::from(context.slots()) / context.jobs().len().max(1) as u64).clamp(2, PARALLELISM_MAX);
        (now + choice % (most - 1)) % most + 1
    }
}

fn has_ended(operation: &Value) -> bool {
    operation["status"] == COMPLETED || operation["status"] == FAILED
}
