//! The tables of an administered database, and the SQL with which its application and its administrator change them.
//!
//! `items` has columns that are migrated. `events` has partitions, and is joined by new tables `events_N`. Each transaction of
//! the application changes the row 0 of both, so a copy is equal only when the job has read the log to its end.

use crate::plan::administration::ServerKind;
use holdfast_drill::seed::Stream;

/// The keys of `items` are 0 to this.
const KEY_MAX: u64 = 200;
const PARTITION_KEYS: u64 = 50;
const KINDS: [&str; 3] = ["'new'", "'paid'", "'gone'"];

/// An operation's statements.
#[derive(Debug, Default)]
pub struct Migration {
    /// Each is sent on its own.
    pub statements: Vec<String>,
    /// Terms in lower case, one of which a job that it stops has to use. Without any, it must not stop a job.
    pub causes: &'static [&'static str],
}

/// The tables as they are now.
#[derive(Debug, Clone)]
pub struct Schema {
    server: ServerKind,
    /// The name of the column that is renamed.
    price: &'static str,
    title_length: u64,
    /// The columns of `items` that the job does not read.
    added_columns: Vec<String>,
    last_partition: u64,
    event_tables: Vec<String>,
    /// For new names.
    operations: u64,
}

impl Schema {
    /// The tables that [`Self::create`] makes.
    #[must_use]
    pub fn new(server: ServerKind) -> Self {
        Self {
            server,
            price: "price",
            title_length: 20,
            added_columns: Vec::new(),
            last_partition: 1,
            event_tables: vec!["events".to_owned()],
            operations: 0,
        }
    }

    fn either<T>(&self, postgres: T, others: T) -> T {
        if self.server == ServerKind::Postgres {
            postgres
        } else {
            others
        }
    }

    /// Creates and fills the tables.
    pub fn create(&self, random: &mut Stream) -> String {
        let kind = self.either("text".to_owned(), format!("ENUM({})", KINDS.join(", ")));
        let more = self.either(
            "; CREATE TABLE part0 PARTITION OF events FOR VALUES FROM (0) TO (50);
             ALTER TABLE items ALTER body SET STORAGE EXTERNAL, REPLICA IDENTITY FULL",
            " (PARTITION part0 VALUES LESS THAN (50))",
        );
        format!(
            "CREATE TABLE items (
                 id int PRIMARY KEY, qty int, stock int, price decimal(10, 2), title varchar(20), kind {kind}, body text);
             CREATE TABLE events (id int PRIMARY KEY, qty int) PARTITION BY RANGE (id){more}; {}; {}",
            self.add_last_partition(),
            self.fill(random)
        )
    }

    fn columns(&self) -> String {
        format!("id, qty, stock, {}, title, kind, body", self.price)
    }

    /// The source tables of a job's script, and a query with the rows of [`Self::query`].
    #[must_use]
    pub fn script(&self, options: &str) -> (String, String) {
        let price = self.price;
        let tables = format!(
            "CREATE TABLE items (
  id INT, qty INT, stock INT, {price} DECIMAL(10, 2), title STRING, kind STRING, body STRING, PRIMARY KEY (id) NOT ENFORCED
) WITH ({options}, 'table-name' = 'items');
CREATE TABLE events (id INT, qty INT, PRIMARY KEY (id) NOT ENFORCED) WITH ({options}, 'table-name' = 'events(_[0-9]+)?');"
        );
        let query = format!(
            "SELECT CONCAT_WS(' ', 'items', CAST(id AS STRING), CAST(qty AS STRING), CAST(stock AS STRING),
  CAST({price} AS STRING), title, kind, SUBSTRING(body, 1, 4), CAST(CHAR_LENGTH(body) AS STRING)) FROM items
UNION ALL SELECT CONCAT_WS(' ', 'events', CAST(id AS STRING), CAST(qty AS STRING)) FROM events"
        );
        (tables, query)
    }

    /// The server's query of all rows, each as one text.
    #[must_use]
    pub fn query(&self) -> String {
        let mut selects = vec![format!(
            "SELECT CONCAT_WS(' ', 'items', id, qty, stock, {}, title, kind, SUBSTRING(body, 1, 4), CHAR_LENGTH(body)) FROM items",
            self.price
        )];
        for table in &self.event_tables {
            selects.push(format!("SELECT CONCAT_WS(' ', 'events', id, qty) FROM {table}"));
        }
        selects.join(" UNION ALL ")
    }

    fn insert(&self, ids: impl Iterator<Item = u64>, random: &mut Stream) -> String {
        let row = |id: u64| {
            let qty = random.below(1_000_000);
            let title = if qty % 7 == 3 {
                "NULL".to_owned()
            } else {
                format!("'title {qty}'")
            };
            let kind = KINDS[(qty % 3) as usize];
            // PostgreSQL stores a long value apart from its row.
            let repeats = if random.per_mille(100) { 1200 } else { 2 };
            format!(
                "({id}, {qty}, {}, {}.{:02}, {title}, {kind}, REPEAT('b{:02}', {repeats}))",
                random.below(100),
                random.between(1, 999),
                random.below(100),
                qty % 100
            )
        };
        let rows: Vec<String> = ids.map(row).collect();
        format!(
            "INSERT INTO items ({}) VALUES {}",
            self.columns(),
            rows.join(", ")
        )
    }

    fn fill(&self, random: &mut Stream) -> String {
        self.insert((1..=KEY_MAX).step_by(2), random)
    }

    /// Two transactions of the application. The first is rolled back, and the second has every kind of change.
    pub fn write(&self, random: &mut Stream) -> String {
        let [inserted, moved, deleted, updated] = [(); 4].map(|()| random.between(1, KEY_MAX));
        let event = self.last_partition * PARTITION_KEYS + random.below(PARTITION_KEYS);
        let earlier_event = random.between(1, PARTITION_KEYS - 1);
        let qty = random.below(1_000_000);
        let begin = self.either(
            "BEGIN; SET lock_timeout = '15s'",
            "SET lock_wait_timeout = 15, innodb_lock_wait_timeout = 15; BEGIN",
        );
        format!(
            "{begin}; UPDATE items SET stock = -1 WHERE id = {updated}; ROLLBACK;
             {begin}; DELETE FROM items WHERE id IN (0, {inserted}, {deleted});
             UPDATE items SET id = {deleted} WHERE id = {moved}; DELETE FROM items WHERE id = {inserted}; {};
             UPDATE items SET qty = qty + 1, kind = 'paid' WHERE id BETWEEN {updated} AND {updated} + 2;
             DELETE FROM events WHERE id IN (0, {event}, {earlier_event});
             INSERT INTO events VALUES (0, {qty}), ({event}, {qty}), ({earlier_event}, 0);
             UPDATE events SET qty = qty + 1 WHERE id = {earlier_event}; COMMIT",
            self.insert([0, inserted].into_iter(), random)
        )
    }

    /// The name of the last partition, and its bounds in the server's dialect.
    fn partition(&self) -> (String, String) {
        let from = self.last_partition * PARTITION_KEYS;
        let to = from + PARTITION_KEYS;
        let bounds = self.either(
            format!("FOR VALUES FROM ({from}) TO ({to})"),
            format!("VALUES LESS THAN ({to})"),
        );
        (format!("part{}", self.last_partition), bounds)
    }

    fn add_last_partition(&self) -> String {
        let (name, bounds) = self.partition();
        self.either(
            format!("CREATE TABLE {name} PARTITION OF events {bounds}"),
            format!("ALTER TABLE events ADD PARTITION (PARTITION {name} {bounds})"),
        )
    }

    /// The clause of `ALTER TABLE` that adds a column.
    fn add_column(&mut self, definition: &str) -> String {
        let name = format!("added{}", self.operations);
        let clause = format!("ADD COLUMN {name} {definition}");
        self.added_columns.push(name);
        clause
    }

    fn add_plain_column(&mut self, choice: u64) -> String {
        let definition = match (self.server, choice % 3) {
            (ServerKind::Postgres, 0) => "int",
            (ServerKind::Postgres, 1) => "text DEFAULT 'x'",
            (ServerKind::Postgres, _) => "float8 NOT NULL DEFAULT random()",
            (_, 0) => "int FIRST",
            (_, 1) => "varchar(10) DEFAULT 'x' AFTER qty",
            // It has a hidden hash column.
            (ServerKind::Mariadb, _) => "text UNIQUE",
            _ => "int INVISIBLE",
        };
        self.add_column(definition)
    }

    /// The statements of an operation, after which the tables are as this schema says. `None` if it is not one of statements.
    pub fn operate(&mut self, name: &str, random: &mut Stream) -> Option<Migration> {
        self.operations += 1;
        let (statements, causes) = match self.routine(name, random) {
            Some(statements) => (statements, &[][..]),
            None => self.disruptive(name, random)?,
        };
        Some(Migration { statements, causes })
    }

    /// The operations that every job has to follow.
    fn routine(&mut self, name: &str, random: &mut Stream) -> Option<Vec<String>> {
        let choice = random.below(60);
        let is_even = choice.is_multiple_of(2);
        let update = format!("UPDATE items SET qty = qty + 1 WHERE id % 5 = {}", choice % 5);
        let alter = |clause: String| vec![format!("ALTER TABLE items {clause}")];
        let texts = |texts: &[&str]| -> Vec<String> { texts.iter().copied().map(str::to_owned).collect() };
        let move_stock = format!(
            "MODIFY stock int {}",
            if is_even { "FIRST" } else { "AFTER body" }
        );
        Some(match name {
            "drop-column" if !self.added_columns.is_empty() => {
                let drops = self
                    .added_columns
                    .drain(..)
                    .map(|name| format!("DROP COLUMN {name}"));
                alter(drops.collect::<Vec<_>>().join(", "))
            }
            "add-column" | "drop-column" => alter(self.add_plain_column(choice)),
            "add-generated-column" => alter(self.add_column("int GENERATED ALWAYS AS (id * 2) STORED")),
            "move-column" => alter(move_stock),
            "online-migration" => {
                let mut kinds = KINDS;
                random.shuffle(&mut kinds);
                let clause = match choice / 2 % 3 {
                    0 => self.add_column("int FIRST"),
                    1 => move_stock,
                    _ => format!("MODIFY kind ENUM({})", kinds.join(", ")),
                };
                let columns = self.columns();
                vec![format!(
                    "CREATE TABLE _items_new LIKE items; ALTER TABLE _items_new {clause};
                     INSERT INTO _items_new ({columns}) SELECT {} FROM items; BEGIN; {update}; {}; COMMIT;
                     RENAME TABLE items TO _items_old, _items_new TO items; DROP TABLE _items_old",
                    columns.replace("kind", "CONCAT(kind)"),
                    update.replace("items", "_items_new")
                )]
            }
            "index" => texts(self.either(
                &[
                    "CREATE INDEX CONCURRENTLY by_stock ON items (stock)",
                    "REINDEX TABLE CONCURRENTLY items",
                    "DROP INDEX by_stock",
                ][..],
                &["CREATE INDEX by_stock ON items (stock); DROP INDEX by_stock ON items"][..],
            )),
            "cluster" => {
                texts(&["CREATE INDEX by_qty ON items (qty); CLUSTER items USING by_qty; DROP INDEX by_qty"])
            }
            "optimize" => texts(&[match choice % 3 {
                0 => self.either("VACUUM FULL items", "OPTIMIZE TABLE items"),
                1 => self.either("VACUUM FULL part0", "ALTER TABLE events REBUILD PARTITION part0"),
                _ => self.either(
                    "VACUUM (FREEZE, ANALYZE) items, events",
                    "ANALYZE TABLE items, events",
                ),
            }]),
            "add-partition" => {
                self.last_partition += 1;
                vec![self.add_last_partition()]
            }
            "bulk-update" => texts(&["UPDATE items SET stock = stock + 1"]),
            "two-phase-commit" => {
                let end = if choice % 3 == 1 { "ROLLBACK" } else { "COMMIT" };
                self.either(
                    vec![
                        format!("BEGIN; {update}; PREPARE TRANSACTION 'pay'"),
                        format!("{end} PREPARED 'pay'"),
                    ],
                    vec![format!(
                        "XA START 'pay'; {update}; XA END 'pay'; XA PREPARE 'pay'; XA {end} 'pay'"
                    )],
                )
            }
            "other-table" => texts(&[
                "CREATE TABLE scratch (id int PRIMARY KEY); INSERT INTO scratch VALUES (1);
                 ALTER TABLE scratch ADD COLUMN qty int; TRUNCATE scratch; DROP TABLE scratch",
            ]),
            "replica-identity" => texts(&[
                "ALTER TABLE items REPLICA IDENTITY DEFAULT",
                update.as_str(),
                "ALTER TABLE items REPLICA IDENTITY FULL",
            ]),
            "row-metadata" => {
                let metadata = if is_even { "FULL" } else { "MINIMAL" };
                vec![format!("SET GLOBAL binlog_row_metadata = '{metadata}'")]
            }
            "other-gtids" if self.server == ServerKind::Mariadb => {
                vec![format!("SET gtid_domain_id = 1; {update}")]
            }
            "other-gtids" => vec![format!("SET gtid_next = 'AUTOMATIC:admin'; {update}")],
            "compressed-transaction" => vec![format!("SET binlog_transaction_compression = ON; {update}")],
            _ => return None,
        })
    }

    /// The operations that change rows without logging them, or of which a job cannot rule that out.
    fn disruptive(
        &mut self,
        name: &str,
        random: &mut Stream,
    ) -> Option<(Vec<String>, &'static [&'static str])> {
        const OF_PARTITION: &[&str] = &["partition"];
        let (partition, bounds) = self.partition();
        let first_key = self.last_partition * PARTITION_KEYS;
        let (price, number) = (self.price, self.operations);
        let one = |statement: String, causes: &'static [&'static str]| Some((vec![statement], causes));
        match name {
            // In PostgreSQL's catalog it can look like a rewrite of the values if another operation rewrites the table.
            "widen-column" => {
                self.title_length += 1;
                let change = self.either("ALTER title TYPE", "MODIFY title");
                let causes = self.either(&["'title'"][..], &[][..]);
                one(
                    format!("ALTER TABLE items {change} varchar({})", self.title_length),
                    causes,
                )
            }
            "truncate" => Some((
                vec!["TRUNCATE items".to_owned(), self.fill(random)],
                &["truncate"][..],
            )),
            "truncate-partition" => {
                let truncate = self.either("TRUNCATE", "ALTER TABLE events TRUNCATE PARTITION");
                one(format!("{truncate} {partition}"), OF_PARTITION)
            }
            "drop-partition" => {
                let drop = self.either("DROP TABLE", "ALTER TABLE events DROP PARTITION");
                let empty = random
                    .per_mille(500)
                    .then(|| format!("DELETE FROM events WHERE id >= {first_key}"));
                let replace = [format!("{drop} {partition}"), self.add_last_partition()];
                Some((empty.into_iter().chain(replace).collect(), OF_PARTITION))
            }
            "exchange-partition" => {
                let exchange = self.either(
                    format!(
                        "ALTER TABLE events DETACH PARTITION {partition}; DROP TABLE {partition};
                         ALTER TABLE staged RENAME TO {partition}; ALTER TABLE events ATTACH PARTITION {partition} {bounds}"
                    ),
                    format!("ALTER TABLE events EXCHANGE PARTITION {partition} WITH TABLE staged; DROP TABLE staged"),
                );
                let stage = format!(
                    "CREATE TABLE staged (id int PRIMARY KEY, qty int); INSERT INTO staged VALUES ({first_key}, {number})"
                );
                Some((vec![stage, exchange], OF_PARTITION))
            }
            "rename-column" => {
                self.price = if price == "price" { "amount" } else { "price" };
                let rename = format!("ALTER TABLE items RENAME COLUMN {price} TO {}", self.price);
                one(rename, &["'price'", "'amount'"])
            }
            "rewrite-values" => {
                let rewrite = self.either(
                    format!("ALTER TABLE items ALTER {price} TYPE decimal(10, 2) USING {price} + 1"),
                    format!("ALTER TABLE items MODIFY {price} decimal(10, 1); ALTER TABLE items MODIFY {price} decimal(10, 2)"),
                );
                one(rewrite, &["'price'", "'amount'"])
            }
            "new-table" => {
                let table = format!("events_{number}");
                let id = 1_000_000 + number;
                let create = format!(
                    "CREATE TABLE {table} (id int PRIMARY KEY, qty int); INSERT INTO {table} VALUES ({id}, 0)"
                );
                self.event_tables.push(table);
                one(create, self.either(&["events_"][..], &[][..]))
            }
            "swap-table" => {
                let columns = self.columns();
                let swap = format!(
                    "CREATE TABLE ghost (LIKE items INCLUDING ALL); ALTER TABLE ghost REPLICA IDENTITY FULL;
                     INSERT INTO ghost ({columns}) SELECT {columns} FROM items WHERE id % 9 <> 1;
                     DROP TABLE items; ALTER TABLE ghost RENAME TO items"
                );
                one(swap, &["dropped", "renamed", "replaced", "publi"])
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_planned_operation_has_statements_or_is_one_of_the_whole_server() {
        let of_server = [
            "rotate-log",
            "end-sessions",
            "crash",
            "failover",
            "restore",
            "lose-log",
        ];
        for server in [ServerKind::Postgres, ServerKind::Mysql, ServerKind::Mariadb] {
            let (mut schema, mut random) = (Schema::new(server), Stream::new(1, "test"));
            for name in [server.minor_operations(), server.major_operations()].concat() {
                let migration = schema.operate(name, &mut random);
                assert_eq!(migration.is_none(), of_server.contains(&name), "{name}");
            }
        }
    }

    #[test]
    fn the_application_and_the_script_follow_a_renamed_column() {
        let (mut schema, mut random) = (Schema::new(ServerKind::Mysql), Stream::new(1, "test"));
        let migration = schema.operate("rename-column", &mut random).unwrap();
        assert_eq!(
            migration.statements,
            ["ALTER TABLE items RENAME COLUMN price TO amount"]
        );
        let (tables, query) = schema.script("");
        for sql in [tables, query, schema.query(), schema.write(&mut random)] {
            assert!(sql.contains("amount") && !sql.contains("price"), "{sql}");
        }
    }
}
