//! Fetches the rows of SELECTs and shows them as they come.

use super::replay::ReplayFilter;
use super::screen::{self, Screen};
use super::tableau::Tableau;
use crate::args::OutputFormat;
use crate::client::operation::report_leftovers;
use crate::error::CliError;
use crate::output::console::print;
use crate::output::{plural, printable, row_warnings};
use holdfast_common::clock::millis_or;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestClient, RestError, RestRequest, encode};
use holdfast_rest::model::{JobDetails, ResultPage};
use serde_json::json;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

/// How long the cluster may wait for rows before it answers, for all queries together.
const WAIT_MS: usize = 1000;
/// How long a query tolerates that no coordinator responds.
const QUERY_UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Between two heartbeats while the output is blocked; well within `client.heartbeat.timeout`.
const KEEP_ALIVE: Duration = Duration::from_secs(1);
/// The user hears of a query that has not started after so long.
const SLOW_START: Duration = Duration::from_secs(3);
/// For a question beside the rows.
const POLL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct RunningQueries {
    open: Vec<RunningQuery>,
    /// The job whose header was printed last.
    on_screen: Option<String>,
}

#[derive(Debug)]
struct RunningQuery {
    job: String,
    limit: usize,
    text_width: usize,
    /// A result that changes may be shown as a table; it has `screen` then, and otherwise `tableau`.
    as_table: bool,
    screen: Option<Screen>,
    tableau: Option<Tableau>,
    cursor: Option<String>,
    rows: usize,
    restarts: u32,
    replay: ReplayFilter,
    /// When it was submitted, until it has started or the user has heard that it waits.
    starting: Option<Instant>,
}

impl RunningQueries {
    pub fn add(&mut self, job: String, limit: Option<u64>, text_width: u16, as_table: bool) {
        self.open.push(RunningQuery {
            job,
            limit: limit.and_then(|rows| rows.try_into().ok()).unwrap_or(usize::MAX),
            text_width: text_width.into(),
            as_table: as_table && std::io::stdout().is_terminal(),
            screen: None,
            tableau: None,
            cursor: None,
            rows: 0,
            restarts: 0,
            replay: ReplayFilter::default(),
            starting: Some(Instant::now()),
        });
    }

    pub fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Shows rows until all queries have ended. After an error or an interruption [`Self::cancel`] ends the others.
    pub async fn show(&mut self, client: &RestClient, output: OutputFormat) -> Result<(), CliError> {
        let mut index = 0;
        while !self.open.is_empty() {
            index %= self.open.len();
            let wait_ms = WAIT_MS / self.open.len();
            let has_screen = self.open.len() == 1 && output == OutputFormat::Table;
            let query = &mut self.open[index];
            query.as_table &= has_screen;
            let page = query.fetch(client, wait_ms).await?;
            query.report_status(&page);
            let text = query.text(&page, output, &mut self.on_screen);
            let has_enough = query
                .screen
                .as_ref()
                .map_or(query.rows >= query.limit, Screen::is_full);
            self.write(client, text).await;
            if !has_enough && !page.done {
                index += 1;
                continue;
            }
            self.open[index].close(client, output, page.done).await;
            let query = self.open.remove(index);
            self.on_screen = None;
            if !has_enough && page.status != "FINISHED" {
                let (exit, what) = match page.status.as_str() {
                    "CANCELED" => (Exit::Canceled, "was cancelled"),
                    _ => (Exit::Error, "failed"),
                };
                let message = format!("the query {what} (job {}){}", query.job, cause(&page));
                return Err(CliError::new(exit, message));
            }
        }
        Ok(())
    }

    /// Prints, and keeps the queries alive while a pager holds the output up.
    async fn write(&self, client: &RestClient, text: String) {
        let mut writing = tokio::task::spawn_blocking(move || print(&text));
        while tokio::time::timeout(KEEP_ALIVE, &mut writing).await.is_err() {
            for query in &self.open {
                let path = format!("/v1/jobs/{}/result?limit=0&wait=0", query.job);
                // The next fetch reports any error.
                let _ = client.call(&RestRequest::get(path).deadline(POLL_TIMEOUT)).await;
            }
        }
    }

    /// Ends all queries.
    pub async fn cancel(self, client: &RestClient, output: OutputFormat) {
        for mut query in self.open {
            query.close(client, output, false).await;
        }
    }
}

/// A function's stack trace keeps its lines. They are indented, so that none passes for a message of its own.
fn cause(page: &ResultPage) -> String {
    let Some(error) = &page.error else {
        return String::new();
    };
    let lines: Vec<String> = error
        .lines()
        .map(|line| printable(&line.replace('\t', "    ")))
        .collect();
    format!(": {}", lines.join("\n    "))
}

impl RunningQuery {
    async fn fetch(&mut self, client: &RestClient, mut wait_ms: usize) -> Result<ResultPage, CliError> {
        if self.screen.as_ref().is_some_and(Screen::is_behind) {
            wait_ms = millis_or(screen::PAUSE, usize::MAX);
        }
        let mut path = format!("/v1/jobs/{}/result?wait={wait_ms}", self.job);
        if let Some(cursor) = &self.cursor {
            path += &format!("&cursor={}", encode(cursor));
        }
        let call = RestRequest::get(path)
            .deadline(QUERY_UNREACHABLE_TIMEOUT)
            .retry_for(QUERY_UNREACHABLE_TIMEOUT);
        let mut page: ResultPage = client.read(&call).await?;
        if let Err(error) = self.replay.apply(&mut page) {
            return Err(CliError::error(format!(
                "{error} (job {}){}",
                self.job,
                cause(&page)
            )));
        }
        // A table counts its rows, and not the changes that lead to them.
        if !(self.as_table && page.is_changelog) {
            page.rows.truncate(self.limit.saturating_sub(self.rows));
        }
        self.rows += page.rows.len();
        self.cursor = Some(page.cursor.clone());
        Ok(page)
    }

    fn report_status(&mut self, page: &ResultPage) {
        if page.restarts > self.restarts {
            self.restarts = page.restarts;
            notify!("the query is restarting from its last checkpoint{}", cause(page));
        }
        if page.status == "FINISHED" && self.replay.unrepeated() > 0 {
            notify!(
                "warning: the output has {} from before a restart that the query has not computed again; its input has \
                 changed, or it is not deterministic",
                plural(self.replay.unrepeated(), "row")
            );
        }
        if page.status == "RUNNING" || page.done || page.restarts > 0 {
            self.starting = None;
        }
        if self
            .starting
            .take_if(|since| since.elapsed() > SLOW_START)
            .is_some()
        {
            notify!("the query has not started yet: `holdfast status` shows whether slots are free");
        }
    }

    /// A page's rows, under a header unless the rows above are this query's.
    fn text(&mut self, page: &ResultPage, output: OutputFormat, on_screen: &mut Option<String>) -> String {
        if self.as_table && page.is_changelog {
            let new = || Screen::new(&page.columns, self.limit, self.text_width);
            return self.screen.get_or_insert_with(new).apply(&page.rows);
        }
        let mut text = String::new();
        if page.columns.is_empty() || (page.rows.is_empty() && self.tableau.is_some()) {
            return text;
        }
        // A file or a pipe gets every text whole.
        let layout = || Tableau::of_query(&page.columns, self.text_width, std::io::stdout().is_terminal());
        let tableau = self.tableau.get_or_insert_with(layout);
        if on_screen.replace(self.job.clone()).as_ref() != Some(&self.job) {
            text = match output {
                OutputFormat::Table => tableau.header(),
                OutputFormat::Json => format!("{}\n", json!({ "jobid": self.job, "columns": page.columns })),
            };
        }
        text.extend(page.rows.iter().map(|row| match output {
            OutputFormat::Table => tableau.row(row),
            OutputFormat::Json => format!("{}\n", json!(row)),
        }));
        text
    }

    /// Cancels the job unless it `has_ended`, and says how many rows were shown and which were left out.
    async fn close(&mut self, client: &RestClient, output: OutputFormat, has_ended: bool) {
        if let Some(screen) = self.screen.take() {
            screen.close();
        }
        let path = format!("/v1/jobs/{}", self.job);
        let details = client
            .read::<JobDetails>(&RestRequest::get(&path).deadline(POLL_TIMEOUT))
            .await;
        if !has_ended {
            let call = RestRequest::new(
                Method::PATCH,
                format!("{path}?mode=cancel"),
                Idempotency::Idempotent,
            );
            match client.call(&call.deadline(POLL_TIMEOUT)).await {
                // A job that has ended meanwhile is rejected.
                Ok(_) | Err(RestError::Rejected { .. }) => {}
                Err(error) => notify!(
                    "job {} could not be cancelled, and runs until its client heartbeat times out: {error}",
                    self.job
                ),
            }
        }
        if let (OutputFormat::Table, Some(tableau)) = (output, &self.tableau) {
            let border = if self.rows > 0 {
                tableau.border()
            } else {
                String::new()
            };
            print(&format!(
                "{border}Received a total of {}\n",
                plural(self.rows, "row")
            ));
        }
        if let Some(details) = details.ok().filter(|details| !details.row_warnings.is_empty()) {
            notify!(
                "{}",
                row_warnings::lines(&details.row_warnings, row_warnings::KINDS_SHOWN).trim_end()
            );
        }
        if !has_ended {
            report_leftovers(client, &self.job).await;
        }
    }
}
