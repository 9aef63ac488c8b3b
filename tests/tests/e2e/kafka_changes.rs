//! The scripts of `examples/kafka` that join, rank, or keep results up to date, on real services.

use super::kafka_examples::{Examples, becomes, with_examples};
use anyhow::Result;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use test_kit::database::{Product, Server};

/// A time on one morning, from minutes and seconds.
fn at(time: &str) -> String {
    format!("2025-03-01 10:{time}")
}

/// A message's values, in the order of these fields.
fn values(message: &str, fields: &str) -> Result<String> {
    let message: Value = serde_json::from_str(message)?;
    let texts: Vec<String> = fields
        .split(' ')
        .map(|field| message[field].to_string())
        .collect();
    Ok(texts.join(" ").replace('"', "").replace("2025-03-01 10:", ""))
}

impl Examples<'_> {
    /// Waits until a topic has these messages.
    fn has(&self, topic: &str, fields: &str, sorted: &[&str]) -> Result<()> {
        becomes(&sorted.join("\n"), || {
            let messages = self.kafka.consume(topic)?;
            let mut lines: Vec<_> = messages
                .iter()
                .map(|message| values(message, fields))
                .collect::<Result<_>>()?;
            lines.sort();
            Ok(lines.join("\n"))
        })
    }

    /// Waits until these messages are what compaction would leave of a topic.
    fn keeps(&self, topic: &str, fields: &str, by_key: &[&str]) -> Result<()> {
        becomes(&by_key.join("\n"), || {
            let records = self.kafka.records(topic, "read_committed")?;
            let last: BTreeMap<_, _> = records
                .iter()
                .map(|r| (r["key"].as_str(), r["value"].as_str()))
                .collect();
            let lines: Result<Vec<_>> = last
                .into_values()
                .flatten()
                .map(|message| values(message, fields))
                .collect();
            Ok(lines?.join("\n"))
        })
    }

    fn totals(&self) -> Result<()> {
        let topics = self.start("totals.sql")?;
        let ticket = |(customer, show, price)| json!({"customer_id": customer, "show_name": show, "price": price, "sold_at": at("00:00")});
        let fields = "sale_day show_name buyers income expensive";
        self.kafka
            .produce(&topics[0], [(1, "a", 20), (1, "a", 120), (2, "b", 5)].map(ticket))?;
        self.keeps(
            &topics[1],
            fields,
            &["2025-03-01 a 1 140.0 1", "2025-03-01 b 1 5.0 0"],
        )?;
        self.kafka.produce(&topics[0], [ticket((3, "a", 1))])?;
        self.keeps(
            &topics[1],
            fields,
            &["2025-03-01 a 2 141.0 1", "2025-03-01 b 1 5.0 0"],
        )
    }

    fn wide_table(&self, server: &Server) -> Result<()> {
        server.sql("CREATE TABLE repairs_wide (repair_id int PRIMARY KEY, model text, owner_name text, cost numeric(10, 2))")?;
        let topics = self.start("wide-table.sql")?;
        let repair =
            |id, bike, status| json!({"repair_id": id, "bike_id": bike, "cost": 9.5, "status": status});
        let change = |op, before, after| json!({"op": op, "before": before, "after": after});
        let bike = |id: u32, owner: Option<&str>| {
            let value =
                owner.map(|owner| json!({"bike_id": id, "model": "m", "owner_name": owner}).to_string());
            json!({"key": json!({"bike_id": id}).to_string(), "value": value})
        };
        let table_becomes = |wanted| {
            becomes(wanted, || {
                server.sql("SELECT repair_id, owner_name, cost FROM repairs_wide ORDER BY 1")
            })
        };

        let opened = [(1, 7), (2, 7), (3, 8), (4, 8), (5, 9)];
        self.kafka.produce(
            &topics[0],
            opened.map(|(id, bike)| change("c", Value::Null, repair(id, bike, "open"))),
        )?;
        self.kafka
            .produce_records(&topics[1], [bike(7, Some("ann")), bike(8, Some("bob"))])?;
        table_becomes("1\tann\t9.50\n2\tann\t9.50\n3\tbob\t9.50\n4\tbob\t9.50\n5\tNULL\t9.50")?;

        let changes = [
            change("u", repair(1, 7, "open"), repair(1, 7, "cancelled")),
            change("d", repair(3, 8, "open"), Value::Null),
            change("u", repair(5, 9, "open"), repair(5, 7, "open")),
        ];
        self.kafka.produce(&topics[0], changes)?;
        self.kafka.produce_records(&topics[0], [json!({"key": "3"})])?;
        self.kafka
            .produce_records(&topics[1], [bike(7, Some("cem")), bike(8, None)])?;
        table_becomes("2\tcem\t9.50\n4\tNULL\t9.50\n5\tcem\t9.50")
    }

    fn lookup(&self, server: &Server) -> Result<()> {
        server.add_database("office")?;
        server.sql_in("office", "CREATE TABLE staff (badge varchar(9), full_name text, team text); INSERT INTO staff VALUES ('a', 'Ann', 'red')")?;
        let topics = self.start("lookup.sql")?;
        let door = |(door, badge): (u32, Option<&str>)| json!({"badge": badge, "door": door, "opened": 0});
        let mut wanted = vec!["1 Ann red", "2 unknown null", "3 unknown null"];
        self.kafka
            .produce(&topics[0], [(1, Some("a")), (2, Some("b")), (3, None)].map(door))?;
        self.has(&topics[1], "door full_name team", &wanted)?;
        // The cache answers for the badges that it has seen.
        server.sql_in(
            "office",
            "UPDATE staff SET team = 'blue'; INSERT INTO staff VALUES ('b', 'Bob', NULL), ('c', 'Cem', NULL)",
        )?;
        self.kafka.produce(
            &topics[0],
            [(4, Some("a")), (5, Some("b")), (6, Some("c"))].map(door),
        )?;
        wanted.extend(["4 Ann red", "5 unknown null", "6 Cem null"]);
        self.has(&topics[1], "door full_name team", &wanted)
    }

    fn last_row(&self) -> Result<()> {
        let topics = self.start("last-row.sql")?;
        let position = |(ship, lat, time)| json!({"ship": ship, "lat": lat, "seen": at(time)});
        let positions = [
            ("a", 1, "00:01"),
            ("a", 3, "00:03"),
            ("a", 2, "00:02"),
            ("b", 4, "00:04"),
        ];
        self.kafka.produce(&topics[0], positions.map(position))?;
        self.keeps(&topics[1], "ship lat seen", &["a 3.0 00:03", "b 4.0 00:04"])
    }

    fn top_three(&self) -> Result<()> {
        let topics = self.start("top-three.sql")?;
        let play = |song: char, time| json!({"song": song, "played": at(time)});
        let plays = "dcbaddb".chars().map(|song| play(song, "01:00"));
        self.kafka
            .produce(&topics[0], plays.chain([play('z', "11:00")]))?;
        self.has(
            &topics[1],
            "window_start place song plays",
            &["00:00 1 d 3", "00:00 2 b 2", "00:00 3 a 1"],
        )
    }

    fn interval_join(&self) -> Result<()> {
        let topics = self.start("interval-join.sql")?;
        self.kafka.produce(
            &topics[0],
            ["a", "b"].map(|id| json!({"order_id": id, "total": 10.25, "ordered": at("05:00")})),
        )?;
        let payment = |(id, time)| json!({"order_id": id, "amount": 4, "paid": at(time)});
        self.kafka
            .produce(&topics[1], [("b", "04:59"), ("a", "06:30")].map(payment))?;
        self.has(&topics[2], "order_id open_amount seconds", &["a 6.25 90"])
    }

    fn sessions(&self) -> Result<()> {
        let topics = self.start("sessions.sql")?;
        let click = |(visitor, page, time)| json!({"visitor": visitor, "page": page, "clicked": at(time)});
        let clicks = [
            ("a", "x", "00:00"),
            ("a", "x", "09:00"),
            ("a", "y", "18:00"),
            ("a", "x", "30:00"),
            ("b", "x", "59:00"),
        ];
        self.kafka.produce(&topics[0], clicks.map(click))?;
        self.has(
            &topics[1],
            "visitor began ended clicks pages",
            &["a 00:00 28:00 3 2", "a 30:00 40:00 1 1"],
        )
    }

    fn nested(&self) -> Result<()> {
        let topics = self.start("nested.sql")?;
        let items = json!([{"sku": "x", "pieces": 2, "price": 1.5}, {"sku": "y"}]);
        let record = |items| {
            let basket = json!({"id": "b", "customer": {"city": "Ulm"}, "items": items});
            json!({"value": basket.to_string(), "timestamp": 1_740_823_200_000_u64})
        };
        self.kafka
            .produce_records(&topics[0], [Value::Null, json!([]), items].map(record))?;
        self.has(
            &topics[1],
            "basket city sku amount arrived",
            &["b Ulm x 3.0 00:00Z", "b Ulm y null 00:00Z"],
        )
    }

    fn two_jobs(&self, server: &Server) -> Result<()> {
        server.add_database("auth")?;
        server.sql_in(
            "auth",
            "CREATE TABLE countries (country text PRIMARY KEY, logins bigint, updated timestamptz)",
        )?;
        let topics = self.start("two-jobs.sql")?;
        let login = |account, ok, country| json!({"account": account, "ok": ok, "country": country});
        // A window may end among them, and leaves five on one side then.
        let failures = vec![login("a", false, "se"); 9];
        self.kafka.produce(
            &topics[0],
            failures
                .into_iter()
                .chain([login("b", false, "no"), login("a", true, "no")]),
        )?;
        becomes("no\t2\nse\t9", || {
            server.sql_in(
                "auth",
                "SELECT country, logins FROM countries WHERE updated > now() - interval '1 hour' ORDER BY 1",
            )
        })?;
        self.has(&topics[1], "account", &["a"])
    }
}

#[test]
#[ignore = "needs Kafka and PostgreSQL"]
fn changing_results_follow_their_topics() {
    with_examples("kafka-changes", |examples, postgres| {
        examples.totals()?;
        examples.wide_table(postgres)?;
        examples.last_row()?;
        examples.interval_join()?;
        examples.nested()
    });
}

#[test]
#[ignore = "needs Kafka and PostgreSQL"]
fn events_are_looked_up_and_grouped_in_time() {
    with_examples("kafka-lookups", |examples, postgres| {
        let mariadb = Server::shared(Product::MariaDb)?;
        examples
            .replaced
            .push(("localhost:3306", format!("127.0.0.1:{}", mariadb.port)));
        examples.lookup(&mariadb)?;
        examples.top_three()?;
        examples.sessions()?;
        examples.two_jobs(postgres)
    });
}
