-- Debezium's changes joined with a compacted topic. The PostgreSQL table follows every update and deletion of both.
CREATE TABLE repairs (repair_id INT, bike_id INT, cost DECIMAL(10, 2), status STRING, PRIMARY KEY (repair_id) NOT ENFORCED) WITH (
  'connector' = 'kafka', 'topic' = 'shop.public.repairs', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'wide',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'debezium-json');
CREATE TABLE bikes (bike_id INT, model STRING, owner_name STRING, PRIMARY KEY (bike_id) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'topic' = 'bikes', 'properties.bootstrap.servers' = 'localhost:9092', 'key.format' = 'json', 'value.format' = 'json');
CREATE TABLE repairs_wide (repair_id INT, model STRING, owner_name STRING, cost DECIMAL(10, 2), PRIMARY KEY (repair_id) NOT ENFORCED) WITH (
  'connector' = 'jdbc', 'url' = 'jdbc:postgresql://localhost:5432/shop', 'table-name' = 'repairs_wide', 'username' = 'shop', 'password' = 'shop');
INSERT INTO repairs_wide SELECT r.repair_id, b.model, b.owner_name, r.cost
FROM repairs AS r LEFT JOIN bikes AS b ON r.bike_id = b.bike_id WHERE r.status <> 'cancelled';
