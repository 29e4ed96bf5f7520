"""Moves an installation to a Kafka that needs a login, lets sensors vote from its topics, and moves it back."""

import unittest

from machine import ROOT, Machine, eventually, run
from test_installation import QUICK_MAILS

LOGIN = "security.protocol=SASL_PLAINTEXT;sasl.mechanism=PLAIN;sasl.username=team;sasl.password=s3cret"
TEAM_KAFKA = {
    "image": "apache/kafka:4.4.0",
    "environment": {
        "CLUSTER_ID": "dGVhbS1rYWZrYS10ZXN0cw",
        "KAFKA_NODE_ID": "1",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@localhost:9093",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_INTER_BROKER_LISTENER_NAME": "LOCAL",
        "KAFKA_LISTENERS": "CLIENTS://:9092,LOCAL://localhost:9094,CONTROLLER://localhost:9093",
        "KAFKA_ADVERTISED_LISTENERS": "CLIENTS://team-kafka:9092,LOCAL://localhost:9094",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "CLIENTS:SASL_PLAINTEXT,LOCAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN",
        "KAFKA_LISTENER_NAME_CLIENTS_PLAIN_SASL_JAAS_CONFIG": (
            'org.apache.kafka.common.security.plain.PlainLoginModule required user_team="s3cret";'
        ),
        "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
        "KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR": "1",
        "KAFKA_TRANSACTION_STATE_LOG_MIN_ISR": "1",
    },
    "volumes": [f"{ROOT}/examples/sensors:/sensors:ro,z"],
}


def subjects(machine):
    request = r"exec 3<>/dev/tcp/localhost/8080; printf 'GET /apis/ccompat/v7/subjects HTTP/1.0\r\nHost: registry\r\n\r\n' >&3; cat <&3"
    return machine.compose("exec", "-T", "registry", "bash", "-c", f"({request}) 2>/dev/null || true")


class OwnKafka(unittest.TestCase):
    def test_a_move_sensors_and_the_way_back(self):
        machine = Machine(self, **QUICK_MAILS)
        machine.add_service("team-kafka", TEAM_KAFKA)
        machine.up()
        machine.raise_alarm("shop.example")

        self.move(machine)
        self.check_the_registry_keeps_its_schemas(machine)
        self.let_sensors_vote(machine)

        machine.set(KAFKA_BOOTSTRAP="", KAFKA_SETTINGS="", SCENARIO="site-down")
        file = machine.folder / ".env"
        file.write_text(file.read_text().replace("HOSTS__", "#HOSTS__"))
        machine.up("--change-servers")
        self.assertEqual(machine.verdicts(), {"shop.example": "DOWN"})

    def move(self, machine):
        backup = machine.home / "backup.jsonl"
        backup.write_text(machine.compose("exec", "-T", "state-service", "state-service", "export", "-"))
        before = machine.containers()
        machine.set(KAFKA_BOOTSTRAP="team-kafka:9092", KAFKA_SETTINGS=LOGIN)
        self.assertIn("--change-servers", machine.up(status=2))
        self.assertEqual(machine.containers(), before)

        machine.up("--change-servers", "--restore", backup)
        self.assertEqual(run("docker", "ps", "--all", "--quiet", "--filter", f"id={id_of(before, 'kafka')}"), "")
        self.assertEqual(machine.verdicts(), {"shop.example": "DOWN"})
        machine.raise_alarm("blog.example")

    def check_the_registry_keeps_its_schemas(self, machine):
        # A running service would register lost schemas again.
        machine.compose("stop", "notifier", "state-service")
        machine.compose("kill", "registry")
        machine.compose("up", "--detach", "registry")
        eventually("the registry has its schemas", lambda: "site-down.states" in subjects(machine))
        self.assertNotIn("kafka", machine.containers().values())

    def let_sensors_vote(self, machine):
        machine.compose("exec", "-T", "-e", "KAFKA_BOOTSTRAP=localhost:9094", "team-kafka", "bash", "/sensors/simulate.sh", "--once")
        for file in (ROOT / "examples/sensors").glob("*.toml"):
            machine.write_config(file.name, file.read_text())
        machine.set(SCENARIO="site-down,hosts.toml", HOSTS__SOURCE_TOPIC="suricata=suricata.toml,falco=falco.toml")
        machine.up()
        machine.await_mail("COMPROMISED web-1")


def id_of(containers, service):
    return next(container for container, name in containers.items() if name == service)
