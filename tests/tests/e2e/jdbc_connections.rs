//! The `jdbc` connector against servers as they are deployed: poolers, logins, limits and home-made certificates.

use crate::jdbc_steps::{look_up, lookup_in, put, read, reader, refused, run, table, writer, writer_of};
use anyhow::Result;
use arrow::array::Int64Array;
use holdfast_common::JobId;
use std::sync::Arc;
use test_kit::database::{Product, SHOP, Server};
use test_kit::wait::{self, LATER};

#[test]
#[ignore = "needs PostgreSQL, PgBouncer and MariaDB"]
fn jdbc_connections_suit_deployed_servers() -> Result<()> {
    run(
        Server::start,
        &[
            |server| {
                server
                    .sql("CREATE TABLE items (id int PRIMARY KEY, word text)")
                    .map(drop)
            },
            a_pooler_sees_no_session_state,
            a_scan_outlasts_the_statement_timeout,
            a_user_needs_few_privileges,
            a_rotated_password_is_read_again,
            statements_fit_the_packet_limit,
            plain_openssl_certificates_are_verified,
        ],
    )
}

fn a_pooler_sees_no_session_state(server: &mut Server) -> Result<()> {
    if server.product != Product::Postgres {
        return Ok(());
    }
    server.sql("CREATE SCHEMA stage; CREATE TABLE stage.items (LIKE items INCLUDING ALL)")?;
    let pooler = server.start_pooler()?;
    let state = "SELECT pg_backend_pid(), (SELECT count(*) FROM pg_prepared_statements),
        (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'), string_agg(setting, ' ' ORDER BY name)
        FROM pg_settings WHERE name <> 'application_name'";
    let before = server.sql_through(&pooler, state)?;
    let url = format!("jdbc:postgresql://127.0.0.1:{}/{SHOP}", pooler.port);
    let public = table(server, &[("url", &url)]);
    let staged = table(server, &[("url", &format!("{url}?currentSchema=stage"))]);
    let mut to_stage = writer_of(&staged, JobId(1), 1)?;
    let mut to_public = writer_of(&public, JobId(2), 1)?;
    let mut lookup = lookup_in(&staged, &[0])?;
    for id in 0..3 {
        put(&mut to_stage, &[(id, "stage")])?;
        put(&mut to_public, &[(id + 10, "public")])?;
        assert_eq!(
            look_up(&mut *lookup, &[Arc::new(Int64Array::from(vec![id]))])?,
            [[id]]
        );
    }
    let scan = |spec| read(&mut reader(spec, (0, 1), &[], &Arc::default())?, usize::MAX);
    assert_eq!(
        (scan(&staged)?, scan(&public)?),
        (vec![0, 1, 2], vec![10, 11, 12])
    );
    // A new attempt does not end the connection that other clients share.
    put(&mut writer_of(&public, JobId(2), 2)?, &[(10, "again")])?;
    assert_eq!(server.sql_through(&pooler, state)?, before);
    Ok(())
}

fn a_scan_outlasts_the_statement_timeout(server: &mut Server) -> Result<()> {
    let slow = server.either("pg_sleep(1.5)::text", "SLEEP(1.5)");
    server.sql(&format!("CREATE VIEW slow AS SELECT 7 AS id, {slow} AS word"))?;
    let timeout = server.either(
        "options=-c%20statement_timeout=1000",
        "sessionVariables=max_statement_time=1",
    );
    let spec = table(
        server,
        &[
            ("url", &format!("{}?{timeout}", server.url())),
            ("table-name", "slow"),
        ],
    );
    assert_eq!(
        read(&mut reader(&spec, (0, 1), &[], &Arc::default())?, usize::MAX)?,
        [7]
    );
    Ok(())
}

/// With MariaDB it logs in by ed25519.
fn a_user_needs_few_privileges(server: &mut Server) -> Result<()> {
    server.as_root(server.either(
        "CREATE USER clerk PASSWORD 'sesame'",
        "INSTALL SONAME 'auth_ed25519'; CREATE USER clerk IDENTIFIED VIA ed25519 USING PASSWORD('sesame')",
    ))?;
    server.sql("GRANT SELECT, INSERT, UPDATE ON items TO clerk")?;
    let login = |password| table(server, &[("username", "clerk"), ("password", password)]);
    let mut clerk = writer(&login("sesame"))?;
    put(&mut clerk, &[(1, "a")])?;
    put(&mut clerk, &[(1, "b")])?;
    assert_eq!(server.sql("SELECT word FROM items WHERE id = 1")?, "b");
    if server.product == Product::MariaDb {
        // One random challenge in 256 ends with a zero byte.
        for _ in 0..1000 {
            put(&mut writer(&login("sesame"))?, &[])?;
        }
    }
    refused(put(&mut writer(&login("wrong"))?, &[]), &["check 'username'"]);
    server.sql("REVOKE INSERT ON items FROM clerk")?;
    refused(put(&mut clerk, &[(2, "a")]), &["grant the privilege"]);
    Ok(())
}

fn a_rotated_password_is_read_again(server: &mut Server) -> Result<()> {
    server.as_root(server.either(
        "CREATE USER rota PASSWORD 'first'",
        "CREATE USER rota IDENTIFIED BY 'first'",
    ))?;
    server.sql("GRANT SELECT, INSERT, UPDATE ON items TO rota")?;
    let file = tempfile::NamedTempFile::new()?;
    let reference = format!("${{file:{}}}", file.path().display());
    let spec = table(server, &[("username", "rota"), ("password", reference.as_str())]);
    std::fs::write(file.path(), "first")?;
    let mut sink = writer(&spec)?;
    put(&mut sink, &[(1, "a")])?;
    let sessions = server.either(
        "SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'rota'",
        "KILL USER rota",
    );
    // The file is ahead of the server.
    std::fs::write(file.path(), "second")?;
    server.as_root(sessions)?;
    put(&mut sink, &[(1, "b")])?;
    server.as_root(server.either(
        "ALTER USER rota PASSWORD 'second'",
        "ALTER USER rota IDENTIFIED BY 'second'",
    ))?;
    server.as_root(sessions)?;
    put(&mut sink, &[(1, "c")])?;
    assert_eq!(server.sql("SELECT word FROM items WHERE id = 1")?, "c");
    Ok(())
}

fn statements_fit_the_packet_limit(server: &mut Server) -> Result<()> {
    if server.product != Product::MariaDb {
        return Ok(());
    }
    server.sql(
        "CREATE TABLE documents (id int PRIMARY KEY, word longtext); SET GLOBAL max_allowed_packet = 65536",
    )?;
    let mut documents = writer(&table(server, &[("table-name", "documents")]))?;
    let text = "x".repeat(70_000);
    let lengths = [2000; 1000].into_iter().chain([1; 1000]).chain([65_400]);
    put(
        &mut documents,
        &(0..)
            .zip(lengths.map(|length| &text[..length]))
            .collect::<Vec<_>>(),
    )?;
    assert_eq!(server.sql("SELECT COUNT(*) FROM documents")?, "2001");
    refused(
        put(&mut documents, &[(1, &text)]),
        &["max_allowed_packet is 65536"],
    );
    Ok(())
}

fn plain_openssl_certificates_are_verified(server: &mut Server) -> Result<()> {
    if server.product != Product::Postgres {
        return Ok(());
    }
    server.restart_with_tls()?;
    let new_key = "-newkey rsa:2048 -nodes -keyout";
    std::fs::write(server.file("ca.ext"), "basicConstraints=critical,CA:TRUE")?;
    std::fs::write(server.file("leaf.ext"), "basicConstraints=CA:FALSE")?;
    for name in ["middle", "server", SHOP] {
        let subject = if name == "server" { "localhost" } else { name };
        server.openssl(&format!(
            "req -new {new_key} {name}.key -subj /CN={subject} -out {name}.csr"
        ))?;
    }
    // Without extensions, OpenSSL 3.0 makes a certificate of version 1.
    let sign = |name: &str, issuer: &str, more: &str| {
        format!(
            "x509 -req -in {name}.csr -CA {issuer}.pem -CAkey {issuer}.key -CAcreateserial -out {name}.pem {more}"
        )
    };
    server.openssl(&sign(SHOP, "authority", ""))?;
    // Only its key tells it from the authority.
    let same_curve = "-newkey ec -pkeyopt ec_paramgen_curve:P-256";
    server.openssl(&format!(
        "req -x509 {same_curve} -nodes -keyout stranger.key -subj /CN=authority -out stranger.pem"
    ))?;

    let self_signed = "req -x509 -key server.key -subj /CN=localhost -out server.pem".to_owned();
    let through_middle = |extensions| {
        vec![
            sign("middle", "authority", extensions),
            sign("server", "middle", ""),
        ]
    };
    for (commands, trusted, tls_version, refusal) in [
        (
            vec![sign("server", "authority", "")],
            "authority.pem",
            "TLSv1.2",
            None,
        ),
        (
            vec![sign("server", "authority", "-extfile leaf.ext")],
            "authority.pem",
            "TLSv1.3",
            None,
        ),
        (vec![self_signed], "server.pem", "TLSv1.3", None),
        (
            through_middle("-extfile ca.ext"),
            "authority.pem",
            "TLSv1.3",
            None,
        ),
        (
            through_middle("-extfile leaf.ext"),
            "authority.pem",
            "TLSv1.3",
            Some("UnknownIssuer"),
        ),
        (
            vec![sign("server", "authority", "-days 0")],
            "authority.pem",
            "TLSv1.3",
            Some("xpired"),
        ),
    ] {
        commands.iter().try_for_each(|command| server.openssl(command))?;
        if commands.len() > 1 {
            let chain = [
                std::fs::read(server.file("server.pem"))?,
                std::fs::read(server.file("middle.pem"))?,
            ];
            std::fs::write(server.file("server.pem"), chain.concat())?;
        }
        server.as_root(&format!(
            "ALTER SYSTEM SET ssl_max_protocol_version = '{tls_version}'"
        ))?;
        server.kill_9()?;
        server.restart()?;
        let write = |host: &str, mode: &str, trusted: &str| {
            let [certificate, key, trusted] =
                ["shop.pem", "shop.key", trusted].map(|name| server.file(name).display().to_string());
            let url = server.url().replace("127.0.0.1", host);
            let url =
                format!("{url}?sslcert={certificate}&sslkey={key}&sslmode={mode}&sslrootcert={trusted}");
            put(&mut writer(&table(server, &[("url", &url)]))?, &[(1, "tls")])
        };
        // The server takes TLS only, so `prefer` does not fall back to plain text.
        write("127.0.0.1", "prefer", trusted)?;
        write("127.0.0.1", "require", trusted)?;
        if let Some(refusal) = refusal {
            // A certificate of zero days is valid for the second in which it is made.
            let error = wait::until("a refusal", LATER, || {
                Ok(write("localhost", "verify-ca", trusted).err())
            })?;
            refused(Err(error), &[refusal]);
            continue;
        }
        write("127.0.0.1", "verify-ca", trusted)?;
        write("localhost", "verify-full", trusted)?;
        refused(write("127.0.0.1", "verify-full", trusted), &["NotValidForName"]);
        refused(
            write("localhost", "verify-ca", "stranger.pem"),
            &["invalid peer certificate", "sslrootcert"],
        );
    }
    Ok(())
}
