//! Plans a query over one file with the real planner, and runs its source and expressions in this thread.

use crate::cases::Case;
use crate::clause::Clause;
use arrow::array::AsArray;
use arrow::record_batch::RecordBatch;
use holdfast_common::JobId;
use holdfast_common::clock::SystemClock;
use holdfast_common::config::Configuration;
use holdfast_dataflow::connector::{RowKind, SourceContext, SourcePoll, Wake};
use holdfast_dataflow::operator::{CalcSpec, OperatorSpec};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A table with the column `value`, whose name is a keyword.
pub struct Table {
    sql_type: String,
    other_columns: &'static str,
    input: Vec<u8>,
    expression: String,
    /// Those that begin with `table.` are settings of the job.
    options: BTreeMap<String, String>,
}

pub struct Read {
    /// Of the rows that are not retractions, as text.
    pub values: Vec<String>,
    pub warnings: String,
}

impl Table {
    pub fn of(case: &Case) -> Self {
        let options = case.options.iter();
        let mut options: BTreeMap<_, _> = options
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect();
        options.insert("format".to_owned(), case.format.to_owned());
        Self {
            sql_type: case.sql_type.to_owned(),
            other_columns: case.other_columns,
            input: [case.header.as_bytes(), case.input, b"\n"].concat(),
            expression: "`value`".to_owned(),
            options,
        }
    }

    pub fn with(mut self, clause: &Clause) -> Self {
        self.sql_type = clause.sql_type.clone().unwrap_or(self.sql_type);
        self.expression = clause.expression.clone().unwrap_or(self.expression);
        self.options.extend(clause.options.iter().cloned());
        self
    }

    fn script(&self, path: &str) -> String {
        let (mut settings, mut options) = (String::new(), String::new());
        for (key, value) in &self.options {
            match key.starts_with("table.") {
                true => settings += &format!("SET '{key}' = '{value}';"),
                false => options += &format!(", '{key}' = '{value}'"),
            }
        }
        let shown = match self.sql_type.as_str() {
            "BYTES" => "TO_BASE64(`value`)",
            _ => &self.expression,
        };
        let (sql_type, others) = (&self.sql_type, self.other_columns);
        format!(
            "{settings} CREATE TABLE t (`value` {sql_type} {others}) WITH ('connector' = 'filesystem', 'path' = '{path}' {options});
             CREATE TABLE o (shown STRING) WITH ('connector' = 'print');
             INSERT INTO o SELECT CAST(({shown}) AS STRING) FROM t;"
        )
    }

    pub fn read(&self) -> Result<Read, String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("input");
        std::fs::write(&path, &self.input).unwrap();
        let registry = holdfast_connectors::registry();
        let graph = holdfast_sql::plan(
            &self.script(path.to_str().unwrap()),
            &Configuration::new(),
            &*registry,
        );
        let graph = graph.map_err(|e| e.to_string())?;
        let mut table = None;
        let mut calcs = Vec::new();
        for node in graph.vertices.iter().flat_map(|vertex| &vertex.chain) {
            match &node.spec {
                OperatorSpec::Source(source) => table = Some(&source.table),
                OperatorSpec::Calc(calc) => calcs.push(calc),
                _ => {}
            }
        }
        let context = context();
        let warnings = context.warnings.clone();
        let source = registry.source(table.unwrap()).unwrap();
        let mut reader = source.reader(context, Vec::new()).unwrap();
        let mut values = Vec::new();
        loop {
            let (batch, kinds) = match reader.poll(100).map_err(|e| e.to_string())? {
                SourcePoll::Batch(batch) => (batch, Vec::new()),
                SourcePoll::Changes(batch, kinds) => (batch, kinds),
                SourcePoll::End => break,
                _ => continue,
            };
            let rows = calcs.iter().copied().try_fold(batch.rows, project)?;
            let texts = rows.column(0).as_string::<i32>().iter().enumerate();
            let added = texts.filter(|(row, _)| kinds.get(*row).copied().is_none_or(RowKind::is_accumulate));
            values.extend(added.map(|(_, text)| text.unwrap_or("null").to_owned()));
        }
        let examples: Vec<String> = warnings.list().into_iter().map(|note| note.example).collect();
        Ok(Read {
            values,
            warnings: examples.join("; "),
        })
    }
}

fn project(rows: RecordBatch, calc: &CalcSpec) -> Result<RecordBatch, String> {
    let Some(projection) = &calc.projection else {
        return Ok(rows);
    };
    let columns: Result<_, _> = projection.iter().map(|expr| expr.evaluate(&rows)).collect();
    Ok(RecordBatch::try_new(calc.schema.clone(), columns.map_err(|e| e.to_string())?).unwrap())
}

fn context() -> SourceContext {
    SourceContext {
        job: JobId(1),
        subtask: 0,
        parallelism: 1,
        clock: Arc::new(SystemClock),
        bad_records: Arc::default(),
        warnings: Arc::default(),
        wake: Wake::default(),
        feature_level: holdfast_common::features::FEATURE_LEVEL,
        rejections: Arc::default(),
    }
}
