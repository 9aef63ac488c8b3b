-- Avro with a schema registry into files, a folder for each day. A real archive would roll its files every few minutes.
CREATE TABLE rides (ride_id STRING, km DOUBLE, fare DECIMAL(6, 2), ended TIMESTAMP(3)) WITH (
  'connector' = 'kafka', 'topic' = 'rides', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'archive',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'avro-confluent', 'avro-confluent.url' = 'http://localhost:8081');
CREATE TABLE ride_files (ride_id STRING, km DOUBLE, fare DECIMAL(6, 2), `day` STRING) PARTITIONED BY (`day`) WITH (
  'connector' = 'filesystem', 'path' = 'file:///tmp/rides', 'format' = 'json', 'sink.rolling-policy.rollover-interval' = '5 s');
INSERT INTO ride_files SELECT ride_id, km, fare, DATE_FORMAT(ended, 'yyyy-MM-dd') FROM rides;
