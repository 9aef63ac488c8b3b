"""One job for each plan rule that shapes state, their input, and their expected rows in plain Python.

The input comes in parts. Each part adds events, and changes and deletes rows of the parts before it."""

import json
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from typing import NamedTuple

Row = tuple[int | None, ...]

PART_ROWS = 100
START = datetime(2025, 1, 1)


class Event(NamedTuple):
    """An append-only row. Its event time is `n` minutes after START."""

    n: int
    v: int
    # Whether the binary under test has read it, with today's expressions.
    is_corrected: bool

    @property
    def day(self) -> int:
        return 1 + self.n % 5

    @property
    def x(self) -> float:
        return (-0.0, 1.5, 2.5)[self.n % 3]

    @property
    def time(self) -> tuple[int, int]:
        """Seconds and milliseconds."""
        return self.n % 3, self.n % 2 * 125


class Item(NamedTuple):
    """A row of a table that changes."""

    id: int
    shop: int | None
    amount: int


def timestamp(minutes: int) -> str:
    return str(START + timedelta(minutes=minutes))


def append(table: str, rows: Iterable[object]) -> None:
    Path("in", table).mkdir(parents=True, exist_ok=True)
    with Path("in", table, "0.json").open("a") as file:
        file.write("".join(json.dumps(row) + "\n" for row in rows))


class Input:
    """All that has been written to the monitored files."""

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.items: dict[int, Item] = {}
        # For each minute, the id of the item that changes and its new row. A deleted item has no row.
        self.versions: list[tuple[int, Item | None]] = []

    def add_part(self, is_corrected: bool) -> None:
        first = len(self.events)
        events = [Event(n, n * 7919 % 10007, is_corrected) for n in range(first, first + PART_ROWS)]
        self.events += events
        append("items", [self.change(event.n) for event in events])
        append("events", map(self.encode, events))

    def change(self, n: int) -> object:
        """Inserts, updates or deletes an item, and returns Debezium's message."""
        key = n * 37 % 61
        before = self.items.pop(key, None)
        after = None if before and n % 7 == 0 else Item(key, n % 5 or None, n * 37 % 1009)
        if after:
            self.items[key] = after
        self.versions.append((key, after))
        rows = [row and row._asdict() | {"ts": timestamp(n)} for row in (before, after)]
        return {"before": rows[0], "after": rows[1], "op": "d" if not after else "u" if before else "c"}

    @staticmethod
    def encode(event: Event) -> object:
        seconds, milliseconds = event.time
        return {
            "n": event.n,
            "v": event.v,
            "big": event.v,
            "x": event.x,
            "d": f"2025-01-{event.day:02}",
            "t": f"12:00:{seconds:02}.{milliseconds:03}",
            "ts": timestamp(event.n),
        }

    @property
    def watermark(self) -> int:
        """In minutes. It is half a minute behind the last event, so this is the last minute that it has passed."""
        return len(self.events) - 2


def groups[T](rows: Iterable[T], key: Callable[[T], Hashable]) -> list[list[T]]:
    found = defaultdict(list)
    for row in rows:
        found[key(row)].append(row)
    return list(found.values())


def counts(key: Callable[[Event], Hashable]) -> Callable[[Input], list[Row]]:
    """`MIN(n), COUNT(*)` of each group."""
    return lambda given: [(group[0].n, len(group)) for group in groups(given.events, key)]


def window_counts(given: Input) -> list[Row]:
    """`MIN(n), COUNT(*)` by `v % 7` in the windows of an hour that have ended."""
    ended = [event for event in given.events if event.n // 60 < given.watermark // 60]
    return [(group[0].n, len(group)) for group in groups(ended, lambda event: (event.v % 7, event.n // 60))]


def shop_totals(given: Input) -> list[Row]:
    shops = groups(given.items.values(), lambda item: item.shop)
    return [(group[0].shop, sum(item.amount for item in group)) for group in shops]


def quotient_sums(given: Input) -> list[Row]:
    selected = groups((event for event in given.events if event.v > 100), lambda event: event.n % 7)
    return [(group[0].n % 7, sum(100000 // (event.v + 1) for event in group)) for group in selected]


def three_way_join(given: Input) -> list[Row]:
    count = len(given.events)
    return [(c.v % 450, c.v % 430) for c in given.events if c.v % 450 < count and c.v % 430 < count]


def filtered_versions(given: Input) -> list[Row]:
    """Each event with the version of its item, if that passes the filter."""
    table: dict[int, Item | None] = {}
    rows: list[Row] = []
    for event, (key, version) in zip(given.events[: given.watermark + 1], given.versions):
        table[key] = version
        item = table.get(event.v % 61)
        if item and item.id % 4 > 0:
            rows.append((event.n, item.amount))
    return rows


def repeated_keys(given: Input) -> list[Row]:
    """The events that have another with their key in the two hours before."""
    return [(a.n, a.v) for a in given.events if any(a.v % 150 == b.v % 150 for b in given.events[max(a.n - 120, 0) : a.n])]


def guarded_quotients(given: Input) -> list[Row]:
    return [(item.id, 10000 // (item.amount + 1) if item.amount > 500 else None) for item in given.items.values()]


@dataclass(frozen=True)
class Rule:
    """A job whose query has two integer columns. The columns after those are not compared, except with their retractions."""

    # The last release that plans the job without the rule.
    release: str
    query: str
    rows: Callable[[Input], Iterable[Row]]
    # A pattern that `explain` prints either in that release or in the binary under test, but not in both. None if `explain` does
    # not show the rule.
    mark: str | None
    head: str = ""
    more_columns: str = ""
    # Keys must stay in their key groups, which only several subtasks show. Event time needs one, because there is one file.
    parallelism: int = 2


def monitored(folder: str, encoding: str) -> str:
    return f"WITH ('connector' = 'filesystem', 'path' = 'in/{folder}', 'format' = '{encoding}', 'source.monitor-interval' = '100 ms');"


COUNTS = "SELECT MIN(n), COUNT(*) FROM events GROUP BY"
WINDOW_BY_MOD = """SELECT MIN(n), COUNT(*) FROM TABLE(TUMBLE(TABLE events, DESCRIPTOR(ts), INTERVAL '1' HOUR))
    GROUP BY MOD(big, 7), window_start, window_end"""
QUOTIENTS = """SELECT id, CASE WHEN amount > 500 THEN quotient END, UUID()
    FROM (SELECT id, amount, 10000 / (amount + 1) AS quotient FROM {})"""
NULL_UP_TO_4 = "NULLIF(NULLIF(NULLIF(NULLIF({}, 1), 2), 3), 4)"

RULES = {
    # This release stores no signatures, so its state is matched by the kinds of the operators.
    "first-key-type": Rule("01c8cf5", WINDOW_BY_MOD, window_counts, r"CAST\(\(big % 7\) AS INT\)", parallelism=1),
    "normalize": Rule("c9aec77", "SELECT shop, SUM(amount) FROM keyed_items GROUP BY shop", shop_totals, "ChangelogNormalize"),
    # The join has not stored the rows without a shop, and must still retract them.
    "null-join-keys": Rule(
        "c9aec77",
        "SELECT id, v FROM items LEFT JOIN events ON shop = n",
        lambda given: [(item.id, item.shop and given.events[item.shop].v) for item in given.items.values()],
        None,
    ),
    "key-type": Rule("c9aec77", f"{COUNTS} MOD(big, 7)", counts(lambda event: event.v % 7), r"CAST\(\(big % 7\) AS INT\)"),
    "aggregate-type": Rule(
        "c9aec77",
        "SELECT n % 7, CAST(MAX(COALESCE(big, 0.5)) AS INT) FROM events GROUP BY n % 7",
        lambda given: [(k, max(event.v for event in given.events if event.n % 7 == k)) for k in range(7)],
        r"DECIMAL\(38, 1\)",
    ),
    # The stored groups stay, and a later row counts for the next day.
    "corrected-key": Rule(
        "c9aec77", f"{COUNTS} CEIL(d TO DAY)", counts(lambda event: event.day + event.is_corrected), r"CEIL\(d TO DAY\)"
    ),
    # The stored key has the bits of -0.0.
    "nested-float-key": Rule("c9aec77", f"{COUNTS} ARRAY[x]", counts(lambda event: event.x), "CANONICAL"),
    "deferred-column": Rule(
        "c9aec77",
        "SELECT n % 7, SUM(q) FROM quotients WHERE v > 100 GROUP BY n % 7",
        quotient_sums,
        r"Source quotients .* AS q\b",
        f"CREATE TABLE quotients (n INT, v INT, q AS 100000 / (v + 1)) {monitored('events', 'json')}",
    ),
    "early-firing": Rule(
        "c9aec77",
        f"{COUNTS} v % 7, TUMBLE(ts, INTERVAL '1' HOUR)",
        window_counts,
        "no effect",
        "SET 'table.exec.emit.early-fire.enabled' = 'true'; SET 'table.exec.emit.early-fire.delay' = '100 ms';",
        parallelism=1,
    ),
    # A batch job would emit nothing before the end of its input. The row is (0, 0) as long as each number has counted once.
    "runtime-mode": Rule(
        "c9aec77",
        "SELECT MIN(n), MAX(n) + 1 - COUNT(*), COUNT(*) FROM numbers",
        lambda given: [(0, 0)],
        "FinalRows",
        """SET 'execution.runtime-mode' = 'batch';
           CREATE TABLE numbers (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10', 'scan.splits' = '1',
             'fields.n.kind' = 'sequence', 'fields.n.start' = '0', 'fields.n.end' = '999999');""",
        ", total BIGINT",
        parallelism=1,
    ),
    # The stored groups stay, and a later row is cut to the column's precision.
    "time-key": Rule(
        "2a39e18",
        "SELECT MIN(n), COUNT(*) FROM times GROUP BY t",
        counts(lambda event: (event.time[0], 0) if event.is_corrected else event.time),
        r"CAST\(t AS TIME\(0\)\)",
        f"CREATE TABLE times (n INT, t TIME(0)) {monitored('events', 'json')}",
    ),
    "join-order": Rule(
        "2a39e18",
        "SELECT a.n, b.n FROM events a, events b, events c WHERE a.n = c.v % 450 AND b.n = c.v % 430",
        three_way_join,
        r"Join inner\n",
    ),
    "filtered-versions": Rule(
        "2a39e18",
        "SELECT n, amount, drawn FROM events JOIN drawn_items FOR SYSTEM_TIME AS OF events.ts ON v % 61 = id",
        filtered_versions,
        r"\$selected",
        "CREATE VIEW drawn_items AS SELECT id, amount, ts, UUID() AS drawn FROM keyed_items WHERE id % 4 > 0;",
        ", drawn STRING",
        parallelism=1,
    ),
    "bounded-exists": Rule(
        "2bc2c7e",
        """SELECT n, v FROM events a WHERE EXISTS (SELECT 1 FROM events b
           WHERE a.v % 150 = b.v % 150 AND b.ts BETWEEN a.ts - INTERVAL '2' HOUR AND a.ts - INTERVAL '1' MINUTE)""",
        repeated_keys,
        "IntervalJoin",
        parallelism=1,
    ),
    "guard-in-view": Rule(
        "2bc2c7e", QUOTIENTS.format("keyed_items"), guarded_quotients, "THEN quotient", more_columns=", drawn STRING"
    ),
    # This release has the guard only in jobs without a join.
    "guard-beside-join": Rule(
        "2c6ca23",
        QUOTIENTS.format("keyed_items JOIN events ON id = n"),
        guarded_quotients,
        "THEN quotient",
        more_columns=", drawn STRING",
    ),
    "repeated-argument": Rule(
        "2c6ca23",
        f"{COUNTS} {NULL_UP_TO_4.format('n % 7')}",
        counts(lambda event: None if 1 <= event.n % 7 <= 4 else event.n % 7),
        r"LET\(",
    ),
    # The filter is written after the state, and is pushed below it.
    "repeated-column": Rule(
        "2c6ca23",
        f"""SELECT a, b FROM (SELECT MIN(n) AS a, COUNT(*) AS b, n % 7 AS k FROM events GROUP BY n % 7)
            WHERE {NULL_UP_TO_4.format("k")} IS NOT NULL""",
        lambda given: [row for row in counts(lambda event: event.n % 7)(given) if row[0] in (0, 5, 6)],
        r"LET\(",
    ),
}

# Each stored row counts for its own day, and today's expression retracts it from the next one.
UNMATCHED = Rule(
    "c9aec77",
    "SELECT MIN(n), COUNT(*) FROM days GROUP BY CEIL(d TO DAY)",
    lambda given: [(1, 2)],
    r"CEIL\(d TO DAY\)",
    f"CREATE TABLE days (n INT, d DATE) {monitored('days', 'debezium-json')}",
)


def change_day(operation: str, n: int) -> None:
    """Inserts (`c`) or deletes (`d`) a row of the job UNMATCHED."""
    append("days", [{"op": operation, "before" if operation == "d" else "after": {"n": n, "d": "2025-01-01"}}])


def script(name: str, rule: Rule) -> str:
    watermark = "ts TIMESTAMP(3), WATERMARK FOR ts AS ts - INTERVAL '30' SECOND"
    item = "id INT, shop INT, amount INT"
    tables = (
        f"CREATE TABLE events (n INT, v INT, big DECIMAL(38, 0), x DOUBLE, d DATE, {watermark}) {monitored('events', 'json')}"
    )
    if "items" in rule.head + rule.query:
        tables += f"""
CREATE TABLE items ({item}) {monitored("items", "debezium-json")}
CREATE TABLE keyed_items ({item}, {watermark}, PRIMARY KEY (id) NOT ENFORCED) {monitored("items", "debezium-json")}"""
    # The first release has no format for changes.
    encoding = "json" if rule.release == "01c8cf5" else "debezium-json"
    return f"""SET 'pipeline.name' = '{name}';
SET 'parallelism.default' = '{rule.parallelism}';
SET 'execution.checkpointing.interval' = '500 ms';
{tables}
{rule.head}
CREATE TABLE results (a BIGINT, b BIGINT{rule.more_columns}) WITH ('connector' = 'filesystem', 'path' = 'out/{name}', 'format' = '{encoding}');
INSERT INTO results {rule.query};
"""


def fault(rule: Rule, given: Input, files: Iterable[Path]) -> str | None:
    """How a job's committed files differ from the result of its query."""
    table: Counter[Row] = Counter()
    for path in files:
        for message in map(json.loads, path.read_text().splitlines()):
            for row, count in ((message["before"], -1), (message["after"], 1)) if "op" in message else ((message, 1),):
                if row:
                    table[tuple(row.values())] += count
    written = Counter(row[:2] for row in table.elements())
    expected = Counter(rule.rows(given))
    differences = {"missing": expected - written, "too many": written - expected, "retracted that were never inserted": -table}
    return "; ".join(f"{rows.total()} rows {what}, like {next(iter(rows))}" for what, rows in differences.items() if rows) or None
