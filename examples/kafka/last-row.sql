-- The newest position of each ship, by event time.
CREATE TABLE positions (ship STRING, lat DOUBLE, lon DOUBLE, seen TIMESTAMP(3), WATERMARK FOR seen AS seen - INTERVAL '5' SECOND) WITH (
  'connector' = 'kafka', 'topic' = 'positions', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'last',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE last_positions (ship STRING, lat DOUBLE, lon DOUBLE, seen TIMESTAMP(3), PRIMARY KEY (ship) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'topic' = 'last-positions', 'properties.bootstrap.servers' = 'localhost:9092', 'key.format' = 'json', 'value.format' = 'json');
INSERT INTO last_positions SELECT ship, lat, lon, seen
FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY ship ORDER BY seen DESC) AS rn FROM positions) WHERE rn = 1;
