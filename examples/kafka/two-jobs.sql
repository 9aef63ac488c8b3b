-- A script for the SQL client with two jobs: failed logins in ten seconds of processing time, and logins by country.
SET 'sql-client.execution.result-mode' = 'tableau';
SET 'table.local-time-zone' = 'UTC';
DROP TABLE IF EXISTS logins;
CREATE TABLE IF NOT EXISTS logins (account STRING, ok BOOLEAN, country VARCHAR, proc_time AS PROCTIME()) WITH (
  'connector' = 'kafka', 'topic' = 'logins', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'logins',
  'scan.startup.mode' = 'latest-offset', 'format' = 'json');
CREATE TABLE failures (account STRING, failed BIGINT, since TIMESTAMP(3)) WITH (
  'connector' = 'kafka', 'topic' = 'failures', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
CREATE TABLE countries (country VARCHAR, logins BIGINT, updated TIMESTAMP_LTZ(3), PRIMARY KEY (country) NOT ENFORCED) WITH (
  'connector' = 'jdbc', 'url' = 'jdbc:postgresql://localhost:5432/auth', 'table-name' = 'countries', 'username' = 'auth', 'password' = 'auth');
INSERT INTO failures SELECT account, COUNT(*), TUMBLE_START(proc_time, INTERVAL '10' SECOND)
FROM logins WHERE NOT ok GROUP BY account, TUMBLE(proc_time, INTERVAL '10' SECOND) HAVING COUNT(*) >= 5;
INSERT INTO countries SELECT country, COUNT(*), CURRENT_TIMESTAMP FROM logins GROUP BY country;
