CREATE TABLE customers (id bigint PRIMARY KEY, name text NOT NULL, region bigint);
CREATE TABLE orders (id bigint PRIMARY KEY, customer bigint, product text, amount numeric(12, 2), placed_on date, placed_at timestamp);
ALTER TABLE orders REPLICA IDENTITY FULL;
-- stream
INSERT INTO customers VALUES (1, 'ann', 3);
UPDATE customers SET region = 4;
UPDATE customers SET id = 2;
DELETE FROM customers;
INSERT INTO orders VALUES (1, 7, 'tea', 19.99, '2024-05-01', '2024-05-01 10:00:00.123456');
UPDATE orders SET amount = -1.28;
UPDATE orders SET amount = 1.28;
UPDATE orders SET id = 2;
DELETE FROM orders;
