-- Each event looks its badge up in MySQL, through a cache. Unknown badges stay.
CREATE TABLE doors (badge STRING, door INT, opened BIGINT, proc_time AS PROCTIME()) WITH (
  'connector' = 'kafka', 'topic' = 'doors', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'doors',
  'scan.startup.mode' = 'latest-offset', 'format' = 'json');
CREATE TABLE staff (badge STRING, full_name STRING, team STRING) WITH (
  'connector' = 'jdbc', 'url' = 'jdbc:mysql://localhost:3306/office', 'table-name' = 'staff', 'username' = 'office', 'password' = 'office',
  'lookup.cache.max-rows' = '5000', 'lookup.cache.ttl' = '10min');
CREATE TABLE entries (door INT, full_name STRING, team STRING, opened TIMESTAMP_LTZ(3)) WITH (
  'connector' = 'kafka', 'topic' = 'entries', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
INSERT INTO entries SELECT d.door, COALESCE(s.full_name, 'unknown'), s.team, TO_TIMESTAMP_LTZ(d.opened, 3)
FROM doors AS d LEFT JOIN staff FOR SYSTEM_TIME AS OF d.proc_time AS s ON d.badge = s.badge;
