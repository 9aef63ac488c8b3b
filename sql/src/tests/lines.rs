//! The lines of the script that each operator comes from.

use super::plan_after;

#[test]
fn operators_name_the_lines_of_their_clauses() {
    let script = "\
CREATE TABLE o (shop INT, cents INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
CREATE TABLE s (shop INT, name STRING) WITH ('connector' = 'datagen');
CREATE TABLE best (name STRING, total INT) WITH ('connector' = 'changes');
CREATE VIEW sums AS
SELECT shop,
  SUM(cents) AS total
FROM TABLE(TUMBLE(TABLE o, DESCRIPTOR(ts), INTERVAL '1' SECOND))
WHERE cents > 5
GROUP BY window_start, window_end, shop;
INSERT INTO best
SELECT s.name,
  MAX(total)
FROM sums
JOIN s
  ON sums.shop = s.shop
GROUP BY s.name;";
    let graph = plan_after("", script).unwrap();
    let operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    let reported: Vec<String> = operators.map(|o| format!("{} {:?}", o.name, o.lines)).collect();
    let expected = [
        "Source: o [1]",
        "Calc [8]",
        "WindowAggregate [6, 7, 9]",
        "Source: s [2]",
        "Join [14, 15]",
        "Calc [14, 15]",
        "GroupAggregate [12, 16]",
        "Calc [12, 16]",
        "Sink: best [3, 10]",
    ];
    assert_eq!(reported, expected);
}
