CREATE TABLE types (
  id int PRIMARY KEY, price decimal(10, 2), big bigint unsigned, day date, time0 time, time6 time(6),
  dt0 datetime, dt3 datetime(3), dt6 datetime(6), ts timestamp(6) NULL, born year, data varbinary(8), flag boolean, bit1 bit(1), bits bit(12), size enum('s', 'm'));
INSERT INTO types VALUES (1, 19.99, 42, '2024-05-01', '10:00:00', '10:00:00.123456',
  '2024-05-01 10:00:00', '2024-05-01 10:00:00.123', '2024-05-01 10:00:00.123456', '2024-05-01 10:00:00.123456', 2024, x'00ff10', true, 1, 258, 'm');
-- stream
INSERT INTO types VALUES (2, -0.05, 0, '1969-12-31', '00:10:00', '00:00:01',
  '1969-12-31 23:59:59', '1950-01-01 00:00:00.001', '1950-01-01 00:00:00.000001', '1970-01-01 00:00:01', 1970, '', false, 0, 0, 's');
INSERT INTO types (id) VALUES (3);
UPDATE types SET price = 20.5 WHERE id = 1;
UPDATE types SET id = 4 WHERE id = 3;
DELETE FROM types WHERE id = 2;
