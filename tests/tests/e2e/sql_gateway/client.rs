//! A client of the SQL gateway that keeps to one address, as Flink's clients do.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::time::Instant;
use test_kit::cluster::Cluster;
use test_kit::job::JobId;
use test_kit::rest::{Call, Rest};
use test_kit::wait::LATER;

#[derive(Clone)]
pub struct Session {
    rest: Rest,
    pub address: String,
    pub token: String,
    /// `/v4/sessions/HANDLE`
    pub path: String,
}

/// A statement, and what has been fetched of its result.
pub struct Operation {
    session: Session,
    path: String,
    pub next: Option<String>,
    pub page: Value,
    pub rows: Vec<Value>,
}

#[track_caller]
pub fn assert_fails<T>(outcome: Result<T>, text: &str) {
    let error = format!("{:#}", outcome.err().expect(text));
    assert!(error.contains(text), "expected '{text}' in: {error}");
}

impl Session {
    pub fn open(cluster: &Cluster) -> Result<Self> {
        Self::open_at(cluster, &cluster.rest().addresses()[0], "", json!({}))
    }

    pub fn open_at(cluster: &Cluster, address: &str, token: &str, properties: Value) -> Result<Self> {
        let mut session = Self {
            rest: cluster.rest().clone(),
            address: address.to_owned(),
            token: token.to_owned(),
            path: "/v4/sessions".to_owned(),
        };
        let opened = session.call(
            "POST",
            "",
            json!({ "sessionName": "test", "properties": properties }),
        )?;
        session.path += &format!("/{}", opened["sessionHandle"].as_str().context("no handle")?);
        Ok(session)
    }

    fn send(&self, call: Call) -> Result<Value> {
        let call = call.header("authorization", &format!("Bearer {}", self.token));
        self.rest.call_at(&self.address, &call, LATER)?.ok()?.json()
    }

    pub fn get(&self, path: &str) -> Result<Value> {
        self.send(Call::get(path))
    }

    /// Calls a route below the session's path.
    pub fn call(&self, method: &str, route: &str, body: Value) -> Result<Value> {
        self.send(Call::new(method.parse()?, format!("{}{route}", self.path)).body(body.to_string()))
    }

    pub fn start_with(&self, body: Value, format: &str) -> Result<Operation> {
        let started = self.call("POST", "/statements", body)?;
        let path = format!(
            "/operations/{}",
            started["operationHandle"].as_str().context("no handle")?
        );
        Ok(Operation {
            session: self.clone(),
            next: Some(format!("{}{path}/result/0?rowFormat={format}", self.path)),
            path,
            page: Value::Null,
            rows: Vec::new(),
        })
    }

    pub fn start(&self, sql: &str) -> Result<Operation> {
        self.start_with(json!({ "statement": sql }), "JSON")
    }

    pub fn run(&self, sql: &str) -> Result<Operation> {
        self.start(sql)?.finish().context(sql.to_owned())
    }

    pub fn run_all(&self, statements: &[&str]) -> Result<()> {
        statements.iter().try_for_each(|sql| self.run(sql).map(drop))
    }

    pub fn fields(&self, sql: &str) -> Result<Value> {
        Ok(self
            .run(sql)?
            .rows
            .iter()
            .map(|row| row["fields"].clone())
            .collect())
    }
}

impl Operation {
    /// Fetches until it has this many rows, or all.
    pub fn read(mut self, rows: usize) -> Result<Self> {
        let start = Instant::now();
        while self.rows.len() < rows
            && let Some(uri) = &self.next
        {
            ensure!(start.elapsed() < LATER, "only {} rows have come", self.rows.len());
            self.page = self.session.get(uri)?;
            self.next = self.page["nextResultUri"].as_str().map(str::to_owned);
            self.rows.extend(
                self.page["results"]["data"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .cloned(),
            );
        }
        Ok(self)
    }

    pub fn finish(self) -> Result<Self> {
        self.read(usize::MAX)
    }

    pub fn job(&self) -> JobId {
        JobId(self.page["jobID"].as_str().unwrap().to_owned())
    }

    /// The status with which `status`, `cancel` or `close` responds.
    pub fn ask(&self, method: &str, action: &str) -> Result<Value> {
        Ok(self
            .session
            .call(method, &format!("{}/{action}", self.path), json!({}))?["status"]
            .take())
    }
}
