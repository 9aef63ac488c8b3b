"""Confluent's side of kafka_avro.rs: COMMAND BROKER REGISTRY TOPIC."""
import datetime as dt
import io
import json
import sys
from decimal import Decimal

import fastavro
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext

command, broker, url, topic = sys.argv[1:]
registry = SchemaRegistryClient({"url": url, "basic.auth.user.info": "ada:sesame"})
ORDERS = 300


def record(name, **fields):
    return {"type": "record", "name": name, "fields": [{"name": field, "type": kind} for field, kind in fields.items()]}


def order(number):
    return {
        "id": number,
        "state": ["OPEN", "PAID"][number % 3 == 0],
        "placed": dt.datetime(2024, 5, 1, tzinfo=dt.timezone.utc) + dt.timedelta(milliseconds=1001 * number),
        "buyer": {"city": "Århus", "born": dt.date(1960 + number % 20, 1, 2)} if number % 5 else None,
        "items": [{"sku": f"s{item}", "price": Decimal(number * 37 - 900) / 100} for item in range(number % 4)],
        "flags": {"gift": number % 7 == 0, "late": None} if number % 3 else {},
        "note": f"note {number}" if number % 2 else None,
    }


def write():
    """Two versions of a schema in turn. The second has other types, another order, more fields and a reference."""
    buyer = record("shop.Buyer", born={"type": "int", "logicalType": "date"}, city="string")
    price = {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}
    common = {
        "state": {"type": "enum", "name": "State", "symbols": ["OPEN", "PAID"]},
        "items": {"type": "array", "items": record("Item", sku="string", price=price)},
        "flags": {"type": "map", "values": ["boolean", "null"]},
    }
    millis, micros = ({"type": "long", "logicalType": f"timestamp-{unit}"} for unit in ["millis", "micros"])
    old = record("shop.Order", id="int", placed=millis, buyer=["null", buyer], **common)
    new = record("shop.Order", note="string", extra="double", **common, buyer=["shop.Buyer", "null"], placed=micros, id="long")
    registry.register_schema("buyer", Schema(json.dumps(buyer), "AVRO"))
    schemas = [Schema(json.dumps(old), "AVRO"), Schema(json.dumps(new), "AVRO", [SchemaReference("shop.Buyer", "buyer", 1)])]
    serializers = [AvroSerializer(registry, schema) for schema in schemas]
    producer = Producer({"bootstrap.servers": broker, "enable.idempotence": True})
    for number in range(ORDERS):
        producer.produce(topic, serializers[number % 2]({**order(number), "extra": 0.5}, SerializationContext(topic, "value")))
    assert producer.flush(60) == 0
    fresh = SchemaRegistryClient({"url": url, "basic.auth.user.info": "ada:sesame"})
    assert fresh.get_subjects() == ["buyer", f"{topic}-value"]
    assert fresh.get_versions(f"{topic}-value") == [1, 2]
    assert fresh.lookup_schema(f"{topic}-value", schemas[0]).version == 1


def check(suffix, decode):
    consumer = Consumer({"bootstrap.servers": broker, "group.id": "judge", "enable.auto.commit": False})
    consumer.assign([TopicPartition(f"{topic}-{suffix}", 0, OFFSET_BEGINNING)])
    rows = sorted(map(decode, consumer.consume(ORDERS, 60)), key=lambda row: row["id"])
    assert len(rows) == ORDERS, (suffix, len(rows))
    for number, row in enumerate(rows):
        assert row == order(number), (suffix, row, order(number))


def read():
    deserialize = AvroDeserializer(registry)

    def framed(message):
        row = deserialize(message.value(), SerializationContext(message.topic(), "value"))
        assert deserialize(message.key(), SerializationContext(message.topic(), "key")) == {"id": row["id"]}
        return row

    check("framed", framed)
    derived = json.loads(registry.get_latest_version(f"{topic}-framed-value").schema.schema_str)
    check("plain", lambda message: fastavro.schemaless_reader(io.BytesIO(message.value()), derived))
    check("textual", lambda message: next(fastavro.json_reader(io.StringIO(message.value().decode()), derived)))


{"write": write, "read": read}[command]()
