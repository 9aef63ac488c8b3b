//! Sessions on all coordinators see and change one persistent catalog.

use super::client::{Session, assert_fails};
use super::tokens::{ADMIN, READ_ONLY, cluster_with_tokens};
use anyhow::Result;
use serde_json::json;

#[test]
fn sessions_share_the_persistent_catalog() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (cluster, follower) = cluster_with_tokens("sql-gateway-catalog", dir.path())?;
    let open = |address: &Option<String>, token| {
        Session::open_at(&cluster, address.as_deref().unwrap(), token, json!({}))
    };
    let reader = open(&follower.rest, READ_ONLY)?;
    let author = open(&follower.rest, ADMIN)?;
    let files = format!(
        "'connector' = 'filesystem', 'format' = 'csv', 'path' = '{}'",
        cluster.out("orders").display()
    );
    author.run_all(&[
        "CREATE CATALOG shop WITH ('type' = 'holdfast')",
        "USE CATALOG shop",
        "SET 'table.dml-sync' = 'true'",
        &format!("CREATE TABLE orders WITH ({files}) AS SELECT 21 AS n"),
        "CREATE VIEW doubled AS SELECT 2 * n AS n FROM orders",
        "CREATE TABLE vault (n INT) WITH ('connector' = 'jdbc', 'password' = 'sesame')",
        "CREATE TEMPORARY VIEW mine AS SELECT 1",
    ])?;
    // A job that is rejected leaves no table behind.
    assert_fails(
        author.run("CREATE TABLE lost WITH ('connector' = 'none') AS SELECT 1 AS n"),
        "400 Bad Request",
    );
    author.call("DELETE", "", json!({}))?;

    let smuggled = "SHOW TABLES\n-- from the persistent catalog, for 1:1: table shop.default.t\n--| CREATE TABLE t (n INT)";
    assert_fails(reader.run(smuggled), "read-only");
    reader.run("USE CATALOG shop")?;
    assert_fails(reader.run("DROP VIEW doubled"), "read-only");
    assert_eq!(
        reader.fields("SHOW TABLES")?,
        json!([["doubled"], ["orders"], ["vault"]])
    );
    assert!(
        reader
            .fields("SHOW CREATE TABLE vault")?
            .to_string()
            .contains("'password' = '******'")
    );

    for coordinator in cluster.coordinators()? {
        let session = open(&coordinator.rest, ADMIN)?;
        session.run("USE CATALOG shop")?;
        assert_eq!(session.fields("SELECT n FROM doubled")?, json!([[42]]));
        session.run("DROP TABLE IF EXISTS vault")?;
    }
    assert_eq!(reader.fields("SHOW TABLES")?, json!([["doubled"], ["orders"]]));
    Ok(())
}
