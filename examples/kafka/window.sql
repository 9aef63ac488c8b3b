-- A window per minute, Kafka to Kafka, with event time from epoch milliseconds.
CREATE TABLE meter_readings (meter STRING, watts DOUBLE, ts_ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ts_ms, 3),
  WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) WITH (
  'connector' = 'kafka', 'topic' = 'meter-readings', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'per-minute',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE meter_minutes (window_start TIMESTAMP(3), window_end TIMESTAMP(3), meter STRING, readings BIGINT, avg_watts DOUBLE) WITH (
  'connector' = 'kafka', 'topic' = 'meter-minutes', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
INSERT INTO meter_minutes SELECT window_start, window_end, meter, COUNT(*), AVG(watts)
FROM TABLE(TUMBLE(TABLE meter_readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) GROUP BY window_start, window_end, meter;
