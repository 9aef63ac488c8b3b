-- Views and two sinks in one job. The topic is read once.
SET 'execution.checkpointing.interval' = '10s';
SET 'pipeline.name' = 'greenhouse';
CREATE TABLE climate (house INT, celsius DOUBLE, humidity DOUBLE, ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) WITH (
  'connector' = 'kafka', 'topic' = 'climate', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'greenhouse',
  'scan.startup.mode' = 'group-offsets', 'properties.auto.offset.reset' = 'earliest', 'format' = 'json');
CREATE TABLE alarms (house INT, ts TIMESTAMP(3), reason STRING) WITH (
  'connector' = 'kafka', 'topic' = 'alarms', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
CREATE TABLE hours (house INT, began TIMESTAMP(3), ended TIMESTAMP(3), warmest DOUBLE, PRIMARY KEY (house, began, ended) NOT ENFORCED) WITH (
  'connector' = 'jdbc', 'url' = 'jdbc:postgresql://localhost:5432/farm', 'table-name' = 'hours', 'username' = 'farm', 'password' = 'farm');
CREATE VIEW valid AS SELECT * FROM climate WHERE celsius BETWEEN -40 AND 70;
CREATE TEMPORARY VIEW hot AS SELECT house, ts, CONCAT('at ', CAST(celsius AS STRING)) AS reason FROM valid WHERE celsius > 35;
EXECUTE STATEMENT SET BEGIN
INSERT INTO alarms SELECT house, ts, reason FROM hot;
INSERT INTO hours SELECT house, window_start, window_end, MAX(celsius)
FROM TABLE(TUMBLE(TABLE valid, DESCRIPTOR(ts), INTERVAL '1' HOUR)) GROUP BY house, window_start, window_end;
END;
