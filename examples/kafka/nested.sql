-- A row for each item of a nested message, with the record's timestamp.
CREATE TABLE baskets (id STRING, customer ROW<id BIGINT, city STRING>, items ARRAY<ROW<sku STRING, pieces INT, price DOUBLE>>,
  arrived TIMESTAMP_LTZ(3) METADATA FROM 'timestamp' VIRTUAL) WITH (
  'connector' = 'kafka', 'topic' = 'baskets', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'lines',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json', 'json.fail-on-missing-field' = 'false', 'json.ignore-parse-errors' = 'true');
CREATE TABLE basket_lines (basket STRING, city STRING, sku STRING, amount DOUBLE, arrived TIMESTAMP_LTZ(3)) WITH (
  'connector' = 'kafka', 'topic' = 'basket-lines', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
INSERT INTO basket_lines SELECT b.id, b.customer.city, i.sku, i.pieces * i.price, b.arrived
FROM baskets AS b CROSS JOIN UNNEST(b.items) AS i (sku, pieces, price);
