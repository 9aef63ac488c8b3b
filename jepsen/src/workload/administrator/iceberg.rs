//! Iceberg tables that the job writes from growing files: `items` by upserts, and `events` by appends. Iceberg's Java library
//! serves the catalog, maintains the tables, writes beside the job and reads the rows (`IcebergAdministrator.java`).

use super::AdministeredServer;
use crate::context::{RunContext, unix_time};
use crate::model::changelog::Multiset;
use crate::model::schema::Migration;
use anyhow::{Context, Result, bail};
use holdfast_drill::seed::Stream;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use test_kit::kafka::QUICK_JVM;
use test_kit::ports::free_port;
use test_kit::program::Program;

const TABLES: [&str; 2] = ["items", "events"];
/// The job's keys of `items` are 0 to this.
const KEY_MAX: u64 = 100;
/// The other writer's keys begin here.
const OTHER_KEYS: u64 = 1_000_000;

#[derive(Deserialize)]
struct JavaAnswer {
    #[serde(default)]
    rows: Vec<String>,
    error: Option<String>,
}

pub(super) struct Lake {
    java: Program,
    home: PathBuf,
    port: u16,
    /// The name of the column that is renamed.
    title: &'static str,
    /// The type of the column that is widened.
    qty_type: &'static str,
    /// The table that gets format version 3, until it has. The other one keeps version 2.
    to_upgrade: Option<&'static str>,
    /// The job's rows of `items`, by key.
    items: BTreeMap<u64, Value>,
    /// What both tables have to hold.
    rows: Multiset,
    writes: u64,
    other_writes: u64,
    is_other_writer_due: bool,
    /// When the last write began.
    written_ms: u128,
    /// The job has committed or given up every file that is older. `None` until its tables exist.
    committed_ms: Option<u128>,
}

/// A row as Java prints it.
fn line(table: &str, row: &Value) -> String {
    format!(
        "{table} {} {} {}",
        row["id"],
        row["qty"],
        row["title"].as_str().unwrap_or_default()
    )
}

fn draw_row(id: u64, random: &mut Stream) -> Value {
    // The title can be a partition's source, so an update can move a row.
    let title = if random.per_mille(500) { "apple" } else { "berry" };
    json!({"id": id, "qty": random.below(1_000_000), "title": title})
}

impl Lake {
    pub(super) fn start(context: &RunContext, home: &Path) -> Result<Self> {
        let libs =
            std::env::var("ICEBERG_LIBS").context("set ICEBERG_LIBS to the folder with Iceberg's jars")?;
        let source = home.join("IcebergAdministrator.java");
        std::fs::write(&source, include_str!("IcebergAdministrator.java"))?;
        let port = free_port()?;
        let mut command = Command::new("java");
        command
            .args(QUICK_JVM)
            .arg("-cp")
            .arg(format!("{libs}/*"))
            .arg(source)
            .arg(format!("file://{}/lake", home.display()))
            .arg(port.to_string())
            .current_dir(home);
        let mut lake = Self {
            java: Program::start(&mut command, context.dir().join("logs/java.log"))?,
            home: home.to_owned(),
            port,
            title: "title",
            qty_type: "INT",
            to_upgrade: Some(TABLES[(context.seed() % 2) as usize]),
            items: BTreeMap::new(),
            rows: Multiset::default(),
            writes: 0,
            other_writes: 0,
            is_other_writer_due: false,
            written_ms: 0,
            committed_ms: None,
        };
        for table in TABLES {
            std::fs::create_dir_all(home.join(table))?;
        }
        // Java answers once its catalog listens.
        lake.ask("rows items")?;
        Ok(lake)
    }

    fn ask(&mut self, command: &str) -> Result<Vec<String>> {
        let answer: JavaAnswer = self.java.ask(command)?;
        match answer.error {
            Some(error) => bail!("{command}: {error}"),
            None => Ok(answer.rows),
        }
    }

    fn append(&self, table: &str, messages: &[Value]) -> Result<()> {
        let lines: Vec<String> = messages.iter().map(|message| format!("{message}\n")).collect();
        let path = self.home.join(table).join("rows.json");
        let mut file = File::options().create(true).append(true).open(path)?;
        Ok(file.write_all(lines.concat().as_bytes())?)
    }

    /// Changes a row of `items`, and returns Debezium's message of that.
    fn change(&mut self, id: u64, random: &mut Stream) -> Value {
        let before = self.items.remove(&id);
        let is_deleted = id > 0 && before.is_some() && random.per_mille(300);
        let after = (!is_deleted).then(|| draw_row(id, random));
        for (row, count) in [(&before, -1), (&after, 1)] {
            if let Some(row) = row {
                self.rows.add(&line("items", row), count);
            }
        }
        self.items.extend(after.clone().map(|row| (id, row)));
        let op = match (&before, &after) {
            (None, _) => "c",
            (_, None) => "d",
            _ => "u",
        };
        json!({"before": before, "after": after, "op": op})
    }

    /// Gives the job new rows for both tables. The row 0 changes last, so `items` is equal only with all changes.
    fn feed(&mut self, random: &mut Stream) -> Result<()> {
        self.written_ms = unix_time().as_millis();
        self.writes += 1;
        let mut ids = Vec::from([(); 4].map(|()| random.between(1, KEY_MAX)));
        ids.push(0);
        let changes: Vec<Value> = ids.into_iter().map(|id| self.change(id, random)).collect();
        self.append("items", &changes)?;
        let event = draw_row(self.writes, random);
        self.rows.add(&line("events", &event), 1);
        self.append("events", &[event])
    }
}

impl AdministeredServer for Lake {
    fn script(&self) -> String {
        let home = self.home.display();
        let files = |table: &str| {
            format!(
                "'connector' = 'filesystem', 'path' = '{home}/{table}', 'source.monitor-interval' = '100 ms'"
            )
        };
        let columns = format!("id BIGINT, qty {}, {} STRING", self.qty_type, self.title);
        format!(
            "CREATE TABLE items (id BIGINT, qty INT, title STRING, PRIMARY KEY (id) NOT ENFORCED)
  WITH ({}, 'format' = 'debezium-json');
CREATE TABLE events (id BIGINT, qty INT, title STRING) WITH ({}, 'format' = 'json');
CREATE CATALOG lake WITH (
  'type' = 'iceberg', 'catalog-type' = 'rest', 'uri' = 'http://127.0.0.1:{}', 'warehouse' = 'file://{home}/lake');
CREATE TABLE IF NOT EXISTS lake.db.items ({columns}, PRIMARY KEY (id) NOT ENFORCED);
CREATE TABLE IF NOT EXISTS lake.db.events ({columns});
EXECUTE STATEMENT SET
BEGIN
  INSERT INTO lake.db.items SELECT * FROM items;
  INSERT INTO lake.db.events SELECT * FROM events;
END;
",
            files("items"),
            files("events"),
            self.port
        )
    }

    fn operate(&mut self, operation: &str, random: &mut Stream) -> Result<Migration> {
        let on_both =
            |verb: &str, argument: &str| Vec::from(TABLES.map(|table| format!("{verb} {table} {argument}")));
        let mut causes: &'static [&'static str] = &[];
        let choice = random.below(60);
        let statements = match operation {
            "remove-orphans" => on_both(operation, &self.committed_ms.unwrap_or(0).to_string()),
            "rename-column" => {
                self.title = if self.title == "title" { "caption" } else { "title" };
                on_both(operation, self.title)
            }
            "upgrade-table" if self.qty_type == "INT" => {
                self.qty_type = "BIGINT";
                on_both("widen-column", "qty")
            }
            "upgrade-table" => match self.to_upgrade.take() {
                Some(table) => vec![format!("set {table} format-version 3")],
                None if choice.is_multiple_of(2) => on_both("set", "write.metadata.compression-codec gzip"),
                None => on_both("set", "write.metadata.compression-codec none"),
            },
            "rename-table" => {
                causes = &["missing", "not exist", "not found"];
                // The job has rows to commit while the table is away.
                self.feed(random)?;
                vec![format!("{operation} {}", TABLES[(choice % 2) as usize])]
            }
            // The number makes a name unique, and chooses a transform.
            _ => on_both(operation, &(self.writes * 60 + choice).to_string()),
        };
        for command in &statements {
            self.ask(command)?;
        }
        Ok(Migration { statements, causes })
    }

    fn write(&mut self, random: &mut Stream) -> Result<()> {
        self.feed(random)?;
        // A commit that has failed is tried again by the next write.
        self.is_other_writer_due |= self.committed_ms.is_some() && self.writes.is_multiple_of(3);
        if self.is_other_writer_due {
            let (table, id) = (
                TABLES[(self.other_writes % 2) as usize],
                OTHER_KEYS + self.other_writes,
            );
            self.ask(&format!("append {table} {id}"))?;
            self.is_other_writer_due = false;
            self.other_writes += 1;
            self.rows.add(&format!("{table} {id} 1 other"), 1);
        }
        Ok(())
    }

    fn surplus(&mut self) -> Result<Multiset> {
        let mut surplus = Multiset::default();
        surplus.add_all(&self.rows, -1);
        for table in TABLES {
            // A table that Java cannot read differs from every source.
            let rows = self.ask(&format!("rows {table}"));
            for row in rows.unwrap_or_else(|error| vec![format!("unreadable: {error:#}")]) {
                surplus.add(&row, 1);
            }
        }
        if surplus.is_empty() {
            self.committed_ms = Some(self.written_ms);
        }
        Ok(surplus)
    }
}
