-- The three most played songs of every ten minutes, written once the window has ended.
CREATE TABLE plays (song STRING, listener BIGINT, played TIMESTAMP(3), WATERMARK FOR played AS played - INTERVAL '5' SECOND) WITH (
  'connector' = 'kafka', 'topic' = 'plays', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'charts',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE charts (window_start TIMESTAMP(3), place BIGINT, song STRING, plays BIGINT) WITH (
  'connector' = 'kafka', 'topic' = 'charts', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
INSERT INTO charts SELECT window_start, place, song, n FROM (
  SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY n DESC, song) AS place FROM (
    SELECT window_start, window_end, song, COUNT(*) AS n
    FROM TABLE(TUMBLE(TABLE plays, DESCRIPTOR(played), INTERVAL '10' MINUTES)) GROUP BY window_start, window_end, song)) WHERE place <= 3;
