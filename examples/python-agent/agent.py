"""An agent of your own in Python: reports what it sees of an object, or watches what the service decides.

    python3 -m venv venv && venv/bin/pip install -r requirements.txt
    venv/bin/python agent.py report shop.example.com UNDER_ATTACK --agent my-probe
    venv/bin/python agent.py --application link-health report 192.0.2.0/24 lost_rounds=7
    venv/bin/python agent.py watch --count 1

KAFKA_BOOTSTRAP and SCHEMA_REGISTRY_URL say where the servers are. If SIGNING_KEY_FILE names a file with the agent's
key, reports are signed.
"""

import argparse
import hmac
import json
import os
import sys
import time

from confluent_kafka import Consumer, Producer
from confluent_kafka.schema_registry import SchemaRegistryClient, topic_record_subject_name_strategy
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

KAFKA = os.environ.get("KAFKA_BOOTSTRAP") or "localhost:9092"
REGISTRY = os.environ.get("SCHEMA_REGISTRY_URL") or "http://localhost:8081"


def require(topic):
    """Ends the program if the topic is missing."""
    # Ask for all topics, because a request for one can create it.
    if topic not in Producer({"bootstrap.servers": KAFKA}).list_topics(timeout=30).topics:
        sys.exit(f"topic {topic} does not exist: start its state service, or correct --application")


def schema_of(registry, topic):
    """The schema of reports that the state service has registered."""
    # Without a limit, Apicurio Registry lists only 1,000 subjects.
    known = registry.get_subjects(limit=1_000_000)
    subjects = [name for name in known if name.startswith(f"{topic}-") and ".command." not in name]
    # Other agents can have added subjects: `<topic>-value` and `<topic>-key` are the defaults of Confluent's serializers.
    subjects = [name for name in subjects if name not in (f"{topic}-value", f"{topic}-key")]
    if len(subjects) != 1:
        sys.exit(f"{topic} must have one schema of reports, but has these: {subjects}")
    return registry.get_latest_version(subjects[0]).schema.schema_str


def fields_of(args, schema):
    """The report. Ends the program if it does not have the fields of the schema."""
    now_ms = int(time.time() * 1000)
    known = {field["name"]: field for field in json.loads(schema)["fields"]}
    usual = {"object_id": args.object, "agent_id": args.agent, "observed_at_ms": now_ms, "sequence": now_ms}
    value = {name: usual[name] for name in usual if name in known}
    for word in args.fields:
        name, text = word.split("=", 1) if "=" in word else ("verdict", word)
        if name not in known:
            sys.exit(f"reports of {args.application} have no field {name}, but: {', '.join(known)}")
        is_text = known[name]["type"] in ("string", ["null", "string"])
        try:
            value[name] = text if is_text else json.loads(text)
        except ValueError:
            value[name] = text
    missing = [name for name, field in known.items() if name not in value and "default" not in field]
    if missing:
        sys.exit(f"reports of {args.application} also need: {' '.join(name + '=...' for name in missing)}")
    return value


def headers_of(application, value):
    """The header with the signature of a record's value, if there is a key."""
    file = os.environ.get("SIGNING_KEY_FILE")
    if not file:
        return {}
    try:
        with open(file, encoding="utf-8-sig") as text:
            key = text.read().rstrip("\r\n")
    except (OSError, UnicodeError) as error:
        sys.exit(f"cannot read SIGNING_KEY_FILE: {error}")
    if len(key) < 16:
        sys.exit("SIGNING_KEY_FILE must have a key of at least 16 characters")
    return {"signature": hmac.digest(key.encode(), f"{application}:".encode() + value, "sha256")}


def report(args):
    topic = f"{args.application}.reports"
    require(topic)
    registry = SchemaRegistryClient({"url": REGISTRY})
    schema = schema_of(registry, topic)
    serialize = AvroSerializer(
        registry,
        schema,
        conf={"subject.name.strategy": topic_record_subject_name_strategy},
    )
    # murmur2 is what the service and Java use; librdkafka's default is another hash.
    # The service creates the topic. A broker would give it the wrong number of partitions.
    producer = Producer({
        "bootstrap.servers": KAFKA,
        "partitioner": "murmur2_random",
        "acks": "all",
        "allow.auto.create.topics": False,
    })
    try:
        value = serialize(fields_of(args, schema), SerializationContext(topic, MessageField.VALUE))
    except (TypeError, ValueError) as error:
        sys.exit(f"the report does not fit the schema of {args.application}: {error}")
    failed = []
    producer.produce(
        topic,
        key=args.object.encode(),
        value=value,
        headers=headers_of(args.application, value),
        on_delivery=lambda error, message: failed.append(error) if error else print(message.partition(), message.offset()),
    )
    left = producer.flush(30)
    if failed or left:
        sys.exit(f"the report was not delivered: {failed or 'no answer'}")


def watch(args):
    topic = f"{args.application}.states"
    require(topic)
    deserialize = AvroDeserializer(SchemaRegistryClient({"url": REGISTRY}))
    consumer = Consumer(
        {
            "bootstrap.servers": KAFKA,
            "group.id": f"{args.application}.python",
            "auto.offset.reset": "earliest",
            "isolation.level": "read_committed",
            # The consumer reads ahead. Only what was printed must count as read.
            "enable.auto.offset.store": False,
        }
    )
    consumer.subscribe([topic])
    deadline = time.monotonic() + 60
    seen = 0
    while seen < args.count and time.monotonic() < deadline:
        message = consumer.poll(1.0)
        if message is None:
            continue
        if message.error():
            sys.exit(str(message.error()))
        # An object that was deleted has no value.
        state = deserialize(message.value(), SerializationContext(topic, MessageField.VALUE))
        print(json.dumps(state or {"deleted": message.key().decode()}), flush=True)
        consumer.store_offsets(message)
        seen += 1
    consumer.close()
    if seen < args.count:
        sys.exit(f"only {seen} states within a minute")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--application", default="site-attack", help="application id")
    commands = parser.add_subparsers(required=True)
    one = commands.add_parser("report", help="send one report")
    one.add_argument("object")
    one.add_argument("fields", nargs="+", metavar="VERDICT|NAME=VALUE")
    one.add_argument("--agent", default="python-probe")
    one.set_defaults(run=report)
    more = commands.add_parser("watch", help="print states as they are decided")
    more.add_argument("--count", type=int, default=1)
    more.set_defaults(run=watch)
    args = parser.parse_args()
    args.run(args)


if __name__ == "__main__":
    main()
