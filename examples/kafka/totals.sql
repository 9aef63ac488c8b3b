-- Running totals for each day and show. The topic's last record of a key is its total.
CREATE TABLE tickets (ticket_id BIGINT, customer_id BIGINT, show_name STRING, price DOUBLE, sold_at TIMESTAMP(3)) WITH (
  'connector' = 'kafka', 'topic' = 'tickets', 'properties.bootstrap.servers' = 'localhost:9092', 'properties.group.id' = 'totals',
  'scan.startup.mode' = 'earliest-offset', 'format' = 'json');
CREATE TABLE show_days (sale_day STRING, show_name STRING, buyers BIGINT, income DOUBLE, expensive BIGINT,
  PRIMARY KEY (sale_day, show_name) NOT ENFORCED) WITH (
  'connector' = 'upsert-kafka', 'topic' = 'show-days', 'properties.bootstrap.servers' = 'localhost:9092', 'key.format' = 'json', 'value.format' = 'json');
INSERT INTO show_days SELECT DATE_FORMAT(sold_at, 'yyyy-MM-dd'), show_name, COUNT(DISTINCT customer_id), SUM(price),
  SUM(CASE WHEN price >= 100 THEN 1 ELSE 0 END)
FROM tickets GROUP BY DATE_FORMAT(sold_at, 'yyyy-MM-dd'), show_name;
