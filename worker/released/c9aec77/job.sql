SET 'execution.checkpointing.interval' = '500 ms';
CREATE TABLE t (n BIGINT, millis BIGINT, k STRING, ts AS TO_TIMESTAMP_LTZ(millis, 3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
 WITH ('connector' = 'filesystem', 'path' = '/tmp/released/in', 'format' = 'csv', 'source.monitor-interval' = '1 s');
CREATE TABLE w (k STRING, n BIGINT, total BIGINT, mean DOUBLE, d BIGINT, m STRING, lo BIGINT, dec DECIMAL(38,2)) WITH ('connector' = 'blackhole');
INSERT INTO w SELECT k, COUNT(*), SUM(n), AVG(CAST(n AS DOUBLE)), COUNT(DISTINCT n % 3), MAX(k), MIN(n), SUM(CAST(n AS DECIMAL(10,2))) FROM TABLE(TUMBLE(TABLE t, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY window_start, window_end, k;
