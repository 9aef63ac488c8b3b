//! What a failed attempt does to the tables of sinks without transactions: it is ahead of its replay, and it may write late.

use anyhow::{Context, Result, ensure};
use holdfast_local::links::{ClusterLinks, LinkCut, RelayClient};
use nix::sys::signal::Signal;
use test_kit::cluster::{Cluster, Options};
use test_kit::database::{Product, SHOP, Server};
use test_kit::job::JobId;
use test_kit::process::Process;
use test_kit::wait::{self, LATER};

/// A job without periodic checkpoints that copies files to the table `users`, whose sink has one subtask.
fn script(cluster: &Cluster, parallelism: u32, url: &str, options: &str) -> Result<String> {
    std::fs::create_dir_all(cluster.out("in"))?;
    Ok(format!(
        "SET 'execution.checkpointing.interval' = '1 h'; SET 'parallelism.default' = '{parallelism}';
         CREATE TABLE t (id INT, login STRING) WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv',
           'source.monitor-interval' = '100 ms');
         CREATE TABLE users (id INT, login STRING, PRIMARY KEY (id) NOT ENFORCED) WITH ('connector' = 'jdbc', 'url' = '{url}',
           'table-name' = 'users', 'username' = 'shop', 'password' = 'shop', 'sink.parallelism' = '1' {options});
         INSERT INTO users SELECT * FROM t;",
        cluster.out("in").display()
    ))
}

/// Appends lines to the job's only file.
fn append(cluster: &Cluster, lines: &str) -> Result<()> {
    let path = cluster.out("in").join("users.csv");
    let mut file = std::fs::File::options().create(true).append(true).open(path)?;
    Ok(std::io::Write::write_all(&mut file, lines.as_bytes())?)
}

fn logins(server: &Server) -> Result<String> {
    Ok(server
        .sql("SELECT login FROM users WHERE id < 10 ORDER BY id")?
        .replace('\n', " "))
}

fn wait_for_logins(server: &Server, expected: &str) -> Result<()> {
    wait::until_true(expected, LATER, || Ok(logins(server)? == expected))
}

/// The worker of a job's only task, once that has written a row.
fn writing_worker(cluster: &Cluster, id: &JobId) -> Result<Process> {
    let name = wait::until("a buffered row", LATER, || {
        let task = cluster
            .job(id)?
            .subtasks
            .into_values()
            .find(|task| task.written > 0);
        Ok(task.map(|task| task.worker))
    })?;
    let mut workers = cluster.workers()?.into_iter();
    workers
        .find(|worker| format!("worker-{}", worker.id()) == name)
        .context("the sink has no worker")
}

fn wait_for_log(worker: &Process, text: &str) -> Result<()> {
    wait::until_true(text, LATER, || {
        let log = worker.log.as_ref().context("the worker has no log")?;
        Ok(std::fs::read_to_string(log)?.contains(text))
    })
}

#[test]
#[ignore = "needs PostgreSQL"]
fn jdbc_failures_a_replay_passes_a_unique_index_and_a_real_conflict_blocks() -> Result<()> {
    let mut cluster = Cluster::start("jdbc-replay", Options::sized(1, 1).slots(2))?;
    let server = Server::shared(Product::Postgres)?;
    server.sql("CREATE TABLE users (id int PRIMARY KEY, login text UNIQUE)")?;
    let job = cluster.submit_running(&script(&cluster, 2, &server.url(), "")?)?;
    // They take more memory than the sink reads ahead.
    let others: String = (0..40_000).map(|n| format!("{},{n:01000}\n", 10 + n)).collect();
    append(&cluster, &format!("1,sun\n{others}1,moon\n2,sun\n"))?;
    wait_for_logins(&server, "moon sun")?;
    let worker = cluster.workers()?.remove(0);
    cluster.kill_9(&worker)?;
    append(&cluster, "3,sun\n4,star\n")?;
    wait_for_logins(&server, "moon sun star")?;
    wait::until_true("the job to be blocked", LATER, || {
        let details = cluster.rest().get(&format!("/v1/jobs/{}", job.0), LATER)?;
        Ok(details["standstill"].to_string().contains("users_login_key"))
    })?;
    cluster.down()
}

/// Neither the pooler nor the ended job leaves the database anything to fence with.
#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn jdbc_failures_a_paused_worker_writes_nothing_after_it_was_replaced() -> Result<()> {
    let mut cluster = Cluster::start("jdbc-paused", Options::sized(1, 2).slots(2))?;
    let server = Server::start(Product::Postgres)?;
    server.sql("CREATE TABLE users (id int PRIMARY KEY, login text)")?;
    let pooler = server.start_pooler()?;
    let url = format!("jdbc:postgresql://127.0.0.1:{}/{SHOP}", pooler.port);
    // A job of one task, which no lost peer can fail before it writes.
    let id = cluster.submit_running(&script(
        &cluster,
        1,
        &url,
        ", 'sink.buffer-flush.interval' = '3 s'",
    )?)?;
    append(&cluster, "1,old\n")?;
    let worker = writing_worker(&cluster, &id)?;
    cluster.signal(&worker, Signal::SIGSTOP)?;
    let replaced = append(&cluster, "1,new\n")
        .and_then(|()| wait_for_logins(&server, "new"))
        .and_then(|()| cluster.cancel(&id));
    // The paused worker finds no leader at first, so its overdue flush comes before the cancellation.
    let leader = cluster.leader()?;
    cluster.signal(&leader, Signal::SIGSTOP)?;
    cluster.signal(&worker, Signal::SIGCONT)?;
    let is_leaderless = wait_for_log(&worker, "lost the connection to the leader");
    cluster.signal(&leader, Signal::SIGCONT)?;
    replaced.and(is_leaderless)?;
    wait_for_log(&worker, "cancelling the attempt")?;
    ensure!(logins(&server)? == "new", "the table has '{}'", logins(&server)?);
    cluster.down()
}

/// The table `events` has no key, and shows that the worker's task runs on. Its flushes come a second later.
#[test]
#[ignore = "needs PostgreSQL and PgBouncer"]
fn jdbc_failures_a_worker_without_a_leader_overwrites_no_key() -> Result<()> {
    let mut cluster = Cluster::start("jdbc-cut-off", Options::sized(1, 2).slots(2).with_relays())?;
    let server = Server::start(Product::Postgres)?;
    server.sql(
        "CREATE TABLE users (id int PRIMARY KEY, login text); CREATE TABLE events (id int, login text)",
    )?;
    let pooler = server.start_pooler()?;
    let url = format!("jdbc:postgresql://127.0.0.1:{}/{SHOP}", pooler.port);
    let script = script(&cluster, 1, &url, ", 'sink.buffer-flush.max-rows' = '1'")?.replace(
        "INSERT INTO users SELECT * FROM t;",
        "CREATE TABLE events WITH ('table-name' = 'events', 'sink.buffer-flush.max-rows' = '100')
           LIKE users (EXCLUDING CONSTRAINTS);
         EXECUTE STATEMENT SET BEGIN INSERT INTO users SELECT * FROM t; INSERT INTO events SELECT * FROM t; END;",
    );
    let id = cluster.submit_running(&script)?;
    let append_event = |login: &str| {
        append(&cluster, &format!("1,{login}\n"))?;
        let query = format!("SELECT id FROM events WHERE login = '{login}'");
        wait::until_true(login, LATER, || Ok(!server.sql(&query)?.is_empty()))
    };
    append_event("sun")?;
    wait_for_logins(&server, "sun")?;
    let worker = writing_worker(&cluster, &id)?;
    let attempt = cluster.job(&id)?.attempt;

    // The quorum is lost, and returns.
    let leader = cluster.leader()?;
    cluster.signal(&leader, Signal::SIGSTOP)?;
    let meanwhile = wait_for_log(&worker, "lost the connection to the leader")
        .and_then(|()| append_event("moon"))
        .and_then(|()| logins(&server));
    cluster.signal(&leader, Signal::SIGCONT)?;
    assert_eq!(meanwhile?, "sun");
    wait_for_logins(&server, "moon")?;
    assert_eq!(cluster.job(&id)?.attempt, attempt);

    // The worker is cut off and replaced. Neither the pooler nor the ended job leaves the database anything to fence with.
    let relays = RelayClient::of_directory(&cluster.dir())?.context("the cluster has no relays")?;
    let links = ClusterLinks::Remote(relays);
    let cut = LinkCut {
        end: format!("w{}", worker.id()),
        other: None,
    };
    links.cut(&cut)?;
    wait::until_true("another attempt", LATER, || {
        let job = cluster.job(&id)?;
        Ok(job.attempt != attempt && job.all_running())
    })?;
    append_event("star")?;
    wait_for_logins(&server, "star")?;
    cluster.cancel(&id)?;
    cluster.wait_state(&id, "CANCELED", LATER)?;
    append_event("late")?;
    links.heal(&cut)?;
    wait_for_log(&worker, "cancelling the attempt")?;
    assert_eq!(logins(&server)?, "star");
    cluster.down()
}

#[test]
#[ignore = "needs PostgreSQL"]
fn jdbc_failures_a_lookup_stays_in_its_first_schema() -> Result<()> {
    let mut cluster = Cluster::start("jdbc-search-path", Options::sized(1, 1).slots(2))?;
    let server = Server::shared(Product::Postgres)?;
    server.sql(
        "CREATE TABLE users (id int PRIMARY KEY, login text); CREATE SCHEMA blue; CREATE SCHEMA green;
         CREATE TABLE blue.logins AS SELECT generate_series(1, 9) AS id, 'blue' AS login;
         CREATE TABLE green.logins AS SELECT generate_series(1, 9) AS id, 'green' AS login",
    )?;
    let lead_to = |schema: &str| {
        let database = &server.database;
        server.sql(&format!(
            "ALTER ROLE {SHOP} IN DATABASE {database} SET search_path = {schema}, public"
        ))
    };
    lead_to("blue")?;
    let copy = script(&cluster, 1, &server.url(), ", 'sink.buffer-flush.max-rows' = '1'")?;
    let lookup = |condition: &str| {
        let insert = format!(
            "CREATE TABLE logins WITH ('table-name' = 'logins') LIKE users;
             INSERT INTO users SELECT t.id, l.login FROM (SELECT id, PROCTIME() AS now FROM t {condition}) AS t
               LEFT JOIN logins FOR SYSTEM_TIME AS OF t.now AS l ON t.id = l.id;"
        );
        copy.replace("'1 h'", "'200 ms'")
            .replace("INSERT INTO users SELECT * FROM t;", &insert)
    };
    let id = cluster.submit_running(&lookup(""))?;
    append(&cluster, "1,a\n")?;
    wait_for_logins(&server, "blue")?;
    lead_to("green")?;
    cluster.cli(&["rescale", &id.0, "-p", "2"])?.expect_code(0)?;
    append(&cluster, "2,a\n")?;
    wait_for_logins(&server, "blue blue")?;
    // The lookup join gets another uid.
    let edited = cluster.out("edited.sql");
    std::fs::write(&edited, lookup("WHERE id > 0"))?;
    cluster
        .cli(&["update", &id.0, &edited.to_string_lossy()])?
        .expect_code(0)?;
    append(&cluster, "3,a\n")?;
    wait_for_logins(&server, "blue blue blue")?;
    cluster.down()
}
