-- A group window, written by its key into a table of PostgreSQL that exists.
CREATE TABLE tolls (plate STRING, gate INT, `value` DECIMAL(8, 2), `timestamp` TIMESTAMP(3),
  WATERMARK FOR `timestamp` AS `timestamp` - INTERVAL '10' SECONDS) WITH (
  'connector' = 'kafka', 'topic' = 'tolls', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'tolls',
  'scan.startup.mode' = 'latest-offset', 'format' = 'json', 'json.timestamp-format.standard' = 'ISO-8601');
CREATE TABLE toll_minutes (gate INT, started TIMESTAMP(3), ended TIMESTAMP(3), cars BIGINT, income DECIMAL(10, 2),
  PRIMARY KEY (gate, started) NOT ENFORCED) WITH (
  'connector' = 'jdbc', 'url' = 'jdbc:postgresql://localhost:5432/roads', 'table-name' = 'toll_minutes', 'username' = 'roads', 'password' = 'roads');
INSERT INTO toll_minutes SELECT gate, TUMBLE_START(`timestamp`, INTERVAL '1' MINUTE) AS started,
  TUMBLE_END(`timestamp`, INTERVAL '1' MINUTE) AS ended, COUNT(DISTINCT plate), CAST(SUM(`value`) AS DECIMAL(10, 2))
FROM tolls GROUP BY gate, TUMBLE(`timestamp`, INTERVAL '1' MINUTE);
