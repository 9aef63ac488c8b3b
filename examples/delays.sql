-- Departures from Kafka: each airport's hours go back to Kafka, and each carrier's totals into PostgreSQL. Its tests and drills
-- need neither server:
--
--     holdfast test examples/delays.sql examples/tests/delays
--     holdfast drill leader,worker --job examples/delays.sql --input examples/data/three-days

SET 'pipeline.name' = 'delays';
SET 'parallelism.default' = '2';

CREATE TABLE flights (
  dep       TIMESTAMP(3),
  carrier   STRING,
  origin    STRING,
  delay_min INT,
  WATERMARK FOR dep AS dep - INTERVAL '10' MINUTE
) WITH (
  'connector' = 'kafka',
  'topic' = 'flights',
  'properties.bootstrap.servers' = 'localhost:9092',
  'scan.startup.mode' = 'earliest-offset',
  'format' = 'json'
);

CREATE TABLE hourly (
  `hour`        TIMESTAMP(3),
  origin        STRING,
  departures    BIGINT,
  max_delay_min INT
) WITH (
  'connector' = 'kafka',
  'topic' = 'hourly',
  'properties.bootstrap.servers' = 'localhost:9092',
  'sink.delivery-guarantee' = 'exactly-once',
  'sink.transactional-id-prefix' = 'delays',
  'format' = 'json'
);

CREATE TABLE carriers (
  carrier    STRING,
  departures BIGINT,
  delay_min  INT,
  PRIMARY KEY (carrier) NOT ENFORCED
) WITH (
  'connector' = 'jdbc',
  'url' = 'jdbc:postgresql://localhost:5432/flights',
  'table-name' = 'carriers',
  'username' = 'flights',
  'password' = '${env:FLIGHTS_PASSWORD}'
);

EXECUTE STATEMENT SET BEGIN

INSERT INTO hourly
SELECT window_start, origin, COUNT(*), MAX(delay_min)
FROM TABLE(TUMBLE(TABLE flights, DESCRIPTOR(dep), INTERVAL '1' HOUR))
GROUP BY window_start, window_end, origin;

INSERT INTO carriers
SELECT carrier, COUNT(*), SUM(delay_min) FROM flights GROUP BY carrier;

END;
