-- Orders with the payments of their first hour. Older rows leave the state as event time passes.
CREATE TABLE orders (order_id STRING, total DECIMAL(10, 2), ordered TIMESTAMP(3), WATERMARK FOR ordered AS ordered - INTERVAL '5' SECOND) WITH (
  'connector' = 'kafka', 'topic' = 'orders', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'paid',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE payments (order_id STRING, amount DECIMAL(10, 2), paid TIMESTAMP(3), WATERMARK FOR paid AS paid - INTERVAL '5' SECOND) WITH (
  'connector' = 'kafka', 'topic' = 'payments', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'paid',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE paid_orders (order_id STRING, total DECIMAL(10, 2), open_amount DECIMAL(11, 2), seconds INT) WITH (
  'connector' = 'kafka', 'topic' = 'paid-orders', 'properties.bootstrap.servers' = 'localhost:9092', 'format' = 'json');
INSERT INTO paid_orders SELECT o.order_id, o.total, o.total - p.amount, TIMESTAMPDIFF(SECOND, o.ordered, p.paid)
FROM orders o JOIN payments p ON o.order_id = p.order_id AND p.paid BETWEEN o.ordered AND o.ordered + INTERVAL '1' HOUR;
