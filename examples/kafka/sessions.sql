-- A visit ends after ten minutes without a click.
CREATE TABLE clicks (visitor STRING, page STRING, clicked TIMESTAMP(3), WATERMARK FOR clicked AS clicked - INTERVAL '5' SECOND) WITH (
  'connector' = 'kafka', 'topic' = 'clicks', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'sessions',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE visits (visitor STRING, began TIMESTAMP(3), ended TIMESTAMP(3), clicks BIGINT, pages BIGINT) WITH (
  'connector' = 'kafka', 'topic' = 'visits', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
INSERT INTO visits SELECT visitor, window_start, window_end, COUNT(*), COUNT(DISTINCT page)
FROM TABLE(SESSION(TABLE clicks PARTITION BY visitor, DESCRIPTOR(clicked), INTERVAL '10' MINUTES)) GROUP BY visitor, window_start, window_end;
