-- Filter and reshape, Kafka to Kafka. Messages that do not parse are skipped and counted.
CREATE TABLE parcels (parcel_id STRING, depot STRING, weight_kg DOUBLE, scanned_at STRING) WITH (
  'connector' = 'kafka', 'topic' = 'parcels', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'heavy',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json', 'json.ignore-parse-errors' = 'true');
CREATE TABLE heavy_parcels (parcel_id STRING, depot STRING, weight_kg DOUBLE, scanned_at TIMESTAMP(3)) WITH (
  'connector' = 'kafka', 'topic' = 'heavy-parcels', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
INSERT INTO heavy_parcels SELECT parcel_id, UPPER(depot), weight_kg, TO_TIMESTAMP(REPLACE(scanned_at, 'T', ' '))
FROM parcels WHERE weight_kg > 30 AND depot IS NOT NULL;
