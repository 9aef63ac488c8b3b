"""Writes the same two rows with pyarrow, DuckDB and fastavro into the current folder, for binary_tests.rs."""
import datetime

import duckdb
import fastavro
import pyarrow as pa
import pyarrow.parquet as pq

at = datetime.datetime(9999, 12, 31, 1, 2, 3, 456789, datetime.timezone.utc)
rows = [{"ID": 1, "tags": {"a": [1, 2]}, "extra": "x", "at": at}, {"ID": 2, "tags": None, "extra": "y", "at": None}]
tags = pa.map_(pa.string(), pa.list_(pa.int32()))
table = pa.Table.from_pylist(rows, pa.schema({"ID": pa.int32(), "tags": tags, "extra": pa.string(), "at": pa.timestamp("us")}))
pq.write_table(table, "int96.parquet", use_deprecated_int96_timestamps=True, store_schema=False)
duckdb.from_arrow(table).write_parquet("duckdb.parquet", compression="zstd")
fields = [
    {"name": "ID", "type": "int"},
    {"name": "tags", "type": [{"type": "map", "values": {"type": "array", "items": "int"}}, "null"]},
    {"name": "extra", "type": {"type": "enum", "name": "e", "symbols": ["x", "y"]}},
    {"name": "at", "type": ["null", {"type": "long", "logicalType": "timestamp-micros"}]},
]
with open("fastavro.avro", "wb") as out:
    fastavro.writer(out, {"type": "record", "name": "r", "fields": fields}, rows, codec="deflate")
# Arrow's Rust writer adds no page checksums.
amounts = pa.table({"id": pa.array([0x0101010101010101, 2], pa.int64())})
pq.write_table(amounts, "checksums.parquet", write_page_checksum=True, compression="none", use_dictionary=False,
               write_statistics=False, store_schema=False)
