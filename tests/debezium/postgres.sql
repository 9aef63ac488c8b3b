CREATE EXTENSION hstore;
CREATE TABLE types (
  id int PRIMARY KEY, price numeric(10, 2), amount numeric, wide numeric(38, 10), cash money, day date,
  time3 time(3), time6 time, timez timetz, ts0 timestamp(0), ts3 timestamp(3), ts6 timestamp, tsz timestamptz,
  data bytea, flag boolean, ratio double precision, uid uuid, doc jsonb, prices numeric(6, 2)[], days date[], stamps timestamp[]);
ALTER TABLE types REPLICA IDENTITY FULL;
INSERT INTO types VALUES (1, 19.99, 3.14159, 1234567890123456789012345678.0123456789, 12.34, '2024-05-01',
  '10:00:00.123', '10:00:00.123456', '12:00:00.5+02', '2024-05-01 10:00:00', '2024-05-01 10:00:00.123', '2024-05-01 10:00:00.123456', '2024-05-01 12:00:00.123456+02',
  '\x00ff10', true, 1.5, '6b1f0c52-8f0e-4c4e-9d3a-0d7a5c1e2f33', '{"a": 1}', '{1.50,-2.25}', '{2024-05-01}', '{2024-05-01 10:00:00.123456}');
-- Base64 of these decimals reads as a number too: "1234", "+123", "1e10".
CREATE TABLE digits (id int PRIMARY KEY, price numeric(10, 2));
INSERT INTO digits VALUES (1, -26588.24), (2, -3036.89), (3, -27572.60);
CREATE TABLE limits (id int PRIMARY KEY, day date, ts timestamp, tsz timestamptz, time6 time, amount numeric, ratio double precision);
CREATE TABLE toast_full (id int PRIMARY KEY, likes int, body text, data bytea, tags text[], numbers int[], doc jsonb, uids uuid[], pairs hstore, chunks bytea[]);
ALTER TABLE toast_full ALTER body SET STORAGE EXTERNAL, ALTER data SET STORAGE EXTERNAL, ALTER tags SET STORAGE EXTERNAL, ALTER numbers SET STORAGE EXTERNAL,
  ALTER doc SET STORAGE EXTERNAL, ALTER uids SET STORAGE EXTERNAL, ALTER pairs SET STORAGE EXTERNAL, ALTER chunks SET STORAGE EXTERNAL;
CREATE TABLE toast_default (LIKE toast_full INCLUDING ALL);
ALTER TABLE toast_full REPLICA IDENTITY FULL;
CREATE TABLE orders (id int PRIMARY KEY, state text NOT NULL, quantity int NOT NULL, price numeric(10, 2) NOT NULL, day date NOT NULL,
  paid timestamptz NOT NULL, region text NOT NULL DEFAULT 'north', note text);
CREATE TABLE emptied (id int PRIMARY KEY);
-- stream
INSERT INTO types VALUES (2, -0.05, -1200, -0.0000000001, -0.5, '1969-12-31',
  '00:00:01', '00:00:01', '00:30:00+02', '1969-12-31 23:59:59', '1950-01-01 00:00:00.001', '1950-01-01 00:00:00.000001', '1969-12-31 23:59:59+00',
  '', false, -0.25, NULL, NULL, '{}', '{}', '{}');
INSERT INTO types (id) VALUES (3);
UPDATE types SET price = 20.5 WHERE id = 1;
DELETE FROM types WHERE id = 2;
INSERT INTO limits (id, day, ts, tsz, time6) VALUES (1, '9999-12-31', '9999-12-31 23:59:59.999999', '9999-12-31 23:59:59+00', '23:59:59.999999');
INSERT INTO limits (id, day, ts, tsz, time6) VALUES (2, '0001-01-01', '0001-01-01 00:00:00', '0001-01-01 00:00:00+00', '00:00:00');
INSERT INTO limits (id, ts) VALUES (3, 'infinity'), (4, '-infinity');
INSERT INTO limits (id, tsz) VALUES (5, 'infinity');
INSERT INTO limits (id, day) VALUES (6, 'infinity');
INSERT INTO limits (id, time6) VALUES (7, '24:00:00');
INSERT INTO limits (id, ratio) VALUES (8, 'NaN'), (9, '-Infinity');
INSERT INTO toast_full VALUES (1, 0, repeat('x', 2100), repeat('y', 2100)::bytea, ARRAY[repeat('z', 2100)], array_fill(7, ARRAY[530]), to_jsonb(repeat('j', 2100)),
  array_fill('6b1f0c52-8f0e-4c4e-9d3a-0d7a5c1e2f33'::uuid, ARRAY[130]), hstore('k', repeat('v', 2100)), ARRAY[repeat('c', 2100)::bytea]);
INSERT INTO toast_default SELECT * FROM toast_full;
UPDATE toast_full SET likes = 1;
UPDATE toast_default SET likes = 1;
DELETE FROM toast_default;
INSERT INTO orders VALUES (1, 'open', 3, 19.99, '2024-05-01', '2024-05-01 10:00:00+00', 'south', 'first');
INSERT INTO orders VALUES (2, 'open', 5, 5.00, '2024-05-02', '2024-05-02 10:00:00+00', 'south', NULL);
UPDATE orders SET state = 'paid' WHERE id = 2;
UPDATE orders SET id = 3 WHERE id = 2;
DELETE FROM orders WHERE id = 1;
INSERT INTO emptied VALUES (1);
TRUNCATE emptied;
