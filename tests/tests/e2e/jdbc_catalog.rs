//! The catalog `jdbc` on real PostgreSQL and MariaDB servers.

use anyhow::{Result, ensure};
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, Server};
use test_kit::scenario::busy_worker;
use test_kit::wait::{self, LATER};

#[test]
#[ignore = "needs PostgreSQL and MariaDB"]
fn jdbc_catalog_tables_are_read_looked_up_and_written_and_travel_with_their_jobs() -> Result<()> {
    let options = Options::sized(1, 1);
    let cluster = Cluster::start("jdbc-catalog", options)?;
    for product in [Product::Postgres, Product::MariaDb] {
        let server = Server::shared(product)?;
        server.sql(
            "CREATE TABLE plots (id int PRIMARY KEY, owner varchar(20) NOT NULL, area decimal(6, 2));
             CREATE TABLE copies (owner varchar(20), id int, area decimal(6, 2), PRIMARY KEY (id, owner));
             CREATE TABLE template (id int);
             INSERT INTO plots VALUES (1, 'ann', 1.5), (2, 'bob', NULL);",
        )?;
        let shop = server.database.as_str();
        let catalog = format!(
            "CREATE CATALOG garden WITH ('type' = 'jdbc', 'base-url' = '{}', 'default-database' = '{shop}',
                 'username' = 'shop', 'password' = 'shop', 'property-version' = '1');\n",
            server.url().trim_end_matches(shop)
        );
        let run = |statements: &str| {
            std::fs::write(
                cluster.home().join("script.sql"),
                format!("{catalog}{statements}"),
            )?;
            cluster.cli(&["sql", "-f", "script.sql"])
        };
        let said = run(
            "SET 'table.dml-sync' = 'true'; USE CATALOG garden; SHOW DATABASES; SHOW TABLES; DESCRIBE copies;
             INSERT INTO copies SELECT owner, id, area FROM plots;",
        )?
        .expect_code(0)?;
        for text in [
            shop,
            server.either("public.template", "template"),
            "VARCHAR(20)",
            "PRI(id, owner)",
        ] {
            said.expect_text(text)?;
        }
        let copies = || server.sql("SELECT id, owner, area FROM copies ORDER BY id");
        ensure!(copies()?.trim() == "1\tann\t1.50\n2\tbob\tNULL", "{}", copies()?);
        run(&format!("SELECT * FROM garden.{shop}.nothing;"))?
            .expect_code(2)?
            .expect_text("unknown table")?;
        run(&format!("DROP TABLE garden.{shop}.plots;"))?
            .expect_code(2)?
            .expect_text("read-only")?;

        let job = cluster.submit_running(&format!(
            "{catalog} CREATE TABLE ids (now AS PROCTIME()) WITH ('connector' = 'datagen', 'rows-per-second' = '10',
                 'fields.id.min' = '1', 'fields.id.max' = '2') LIKE garden.{shop}.template (EXCLUDING OPTIONS);
             INSERT INTO garden.{shop}.copies SELECT p.owner, p.id, 7
             FROM ids JOIN garden.{shop}.`{}plots` FOR SYSTEM_TIME AS OF ids.now AS p ON p.id = ids.id;",
            server.either("public.", "")
        ))?;
        // A new worker plans the job without the table whose columns it has taken.
        server.sql("DROP TABLE template")?;
        let worker = busy_worker(&cluster, &job)?;
        cluster.kill_9(&worker)?;
        cluster.wait_restarted(&worker)?;
        server.sql("DELETE FROM copies")?;
        wait::until_true("the rows of the lookup", LATER, || {
            Ok(copies()?.trim() == "1\tann\t7.00\n2\tbob\t7.00")
        })?;
        cluster.cancel(&job)?;
    }
    Ok(())
}
