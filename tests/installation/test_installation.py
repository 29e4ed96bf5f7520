"""What happens to an installation in a year. `make test-installation` runs this, as root and with Docker."""

import contextlib
import itertools
import os
import random
import shutil
import socket
import subprocess
import threading
import unittest

from machine import NO_ANSWER, TOKENS, Machine, eventually, run

LAST_RELEASE = "aae829bd"
QUICK_MAILS = {"NOTIFIER_GROUP_WAIT": "1s", "NOTIFIER_GROUP_INTERVAL": "2s"}
ROUTES = "[[routes]]\nname = 'all'\nrecipients = ['{}@example.com']\n"


@contextlib.contextmanager
def reporting(machine, name):
    """An agent that does not retry, and reports new sites as UP. Yields those with a 2xx, and the errors."""
    accepted, errors, ended = [], [], threading.Event()

    def send():
        for number in itertools.takewhile(lambda _: not ended.wait(0.2), itertools.count()):
            try:
                machine.report("berlin", site := f"{name}-{number}.calm.example", "UP")
                accepted.append(site)
            except NO_ANSWER as error:
                errors.append(error)

    agent = threading.Thread(target=send)
    agent.start()
    try:
        yield accepted, errors
    finally:
        ended.set()
        agent.join()
    eventually("all accepted reports count", lambda: machine.verdicts().keys() >= set(accepted))


class Installation(unittest.TestCase):
    def assert_replaces(self, machine, services, status=0):
        before = machine.containers()
        said = machine.up(status=status)
        self.assertEqual({service for _, service in before.items() ^ machine.containers().items()}, set(services))
        return said

    def test_changes_backup_and_restore(self):
        machine = Machine(self, SCENARIO="site-down,site-attack", NOTIFIER_ROUTES="routes.toml", **QUICK_MAILS)
        self.assertIn("NOTIFIER_ROUTES is not the name of a file", machine.up(status=2))
        machine.write_config("routes.toml", ROUTES.format("ann"))
        machine.up()
        machine.raise_alarm("shop.example")

        with reporting(machine, "rollouts") as (_, errors):
            (machine.folder / "config/routes.toml").write_text(ROUTES.format("bob"))
            self.assert_replaces(machine, ["notifier"])
            machine.set(SITE_DOWN__FRESHNESS="12h")
            self.assert_replaces(machine, ["state-service"])
            # These rules are valid, but do not fit the stored votes.
            (machine.folder / "config/site-down.toml").write_text(
                "name = 'site-down'\nverdicts = [{name = 'BAD', severity = 'critical'}, {name = 'GOOD', severity = 'normal'}]"
            )
            machine.set(SCENARIO="site-down.toml,site-attack")
            self.assertIn("state-service is not ready", self.assert_replaces(machine, [], status=1))
        self.assertEqual(errors, [])

        (machine.folder / "config/site-down.toml").unlink()
        machine.set(SCENARIO="site-down,site-attack")
        machine.compose("exec", "-T", "notifier", "bash", "-c", "kill -STOP $(</proc/1/task/1/children)")
        self.assertIn("starting notifier again", self.assert_replaces(machine, []))
        machine.raise_alarm("blog.example")

        verdicts, backup = machine.verdicts(), machine.home / "backup.jsonl"
        backup.write_text(machine.compose("exec", "-T", "state-service", "state-service", "export", "-"))
        machine.compose("down")
        other = Machine(self, SCENARIO="site-down,site-attack", **QUICK_MAILS)
        other.up("--restore", backup)
        self.assertEqual(other.verdicts(), verdicts)
        other.raise_alarm("docs.example")

    def test_port_in_use(self):
        machine = Machine(self)
        with socket.create_server(("127.0.0.1", 0)) as other:
            port = other.getsockname()[1]
            for address in [f"127.0.0.1:{port}", f"0.0.0.0:{port}", port]:
                machine.set(PUBLISH_AT=address)
                said = machine.up(status=2)
                self.assertIn(f"port {port} is in use", said)
                self.assertNotIn("checking .env", said)

    def test_upgrade(self):
        machine = Machine(self, LAST_RELEASE, SCENARIO="site-down,site-attack", **QUICK_MAILS)
        machine.up()
        machine.raise_alarm("shop.example")
        machine.report("paris", "shop.example", "CLEAR", "/scenarios/site-attack")
        known = len(machine.mails())
        machine.switch_to(None)
        for number, instances in enumerate([1, 2, 1]):
            machine.set(INSTANCES=instances, NUM_STANDBY_REPLICAS=instances - 1)
            with reporting(machine, f"rollout-{number}"):
                machine.up()
            self.assertEqual(list(machine.containers().values()).count("state-service"), instances)
        self.assertEqual(run("find", ".env", ".applied", "config", "-perm", "-004", cwd=machine.folder), "")
        self.assertEqual(machine.verdicts()["shop.example"], "DOWN")
        self.assertEqual(machine.get("/scenarios/site-attack/v1/summary")["objects"], 1)
        machine.raise_alarm("blog.example")
        self.assertEqual(machine.get("/v1/silences")["silences"], [])
        # The end of the planned work may repeat the alarm that is still open.
        subjects = [mail["Subject"] for mail in machine.mails()[known:] if "ALERTING" not in mail["Subject"]]
        self.assertEqual(len([one for one in subjects if "shop.example" not in one]), 1, subjects)

    def test_downgrade(self):
        machine = Machine(self, LAST_RELEASE, **QUICK_MAILS)
        machine.up()
        machine.raise_alarm("shop.example")
        backup = machine.home / "backup.jsonl"
        backup.write_text(machine.compose("exec", "-T", "state-service", "state-service", "export", "-"))
        machine.switch_to(None)
        machine.up()
        machine.raise_alarm("blog.example")

        machine.delete_all_data()
        machine.switch_to(LAST_RELEASE)
        machine.up("--restore", backup)
        self.assertEqual(machine.verdicts(), {"shop.example": "DOWN"})
        machine.raise_alarm("docs.example")

    def test_full_disk(self):
        machine = Machine(self, **QUICK_MAILS)
        machine.up()
        machine.raise_alarm("shop.example")
        ballast = [machine.disk / "ballast", machine.disk / "rest"]
        run("fallocate", "-l", str(shutil.disk_usage(machine.disk).free - (100 << 20)), ballast[0])
        machine.await_mail("LOW disk space")

        def kafka_waits(times):
            subprocess.run(["dd", "if=/dev/zero", f"of={ballast[1]}", "bs=4k", "oflag=append", "conv=notrunc"], check=False, capture_output=True)
            return machine.compose("logs", "kafka").count("Kafka waits") >= times

        with reporting(machine, "full"):
            eventually("Kafka has failed", lambda: kafka_waits(1))
            machine.await_mail("ALERTING INTERRUPTED")
            machine.compose("restart", "--no-deps", "kafka")
            eventually("Kafka does not start", lambda: kafka_waits(2))
            run("rm", *ballast)
        self.assertEqual(machine.verdicts()["shop.example"], "DOWN")
        machine.await_mail("ENOUGH disk space")
        machine.raise_alarm("blog.example")

    def test_power_cuts(self):
        machine, seeded = Machine(self, **QUICK_MAILS), random.Random(1)
        self.assertNotIn("Kafka writes more", machine.up())
        sites = [f"cut-{number}.down.example" for number in range(int(os.environ.get("POWER_CUTS", "20")))]
        for site in sites:
            with reporting(machine, site.split(".")[0]) as (accepted, _):
                eventually("reports are accepted", lambda: accepted)
                for agent in TOKENS:
                    machine.report(agent, site, "DOWN")
                # The cut comes before, during or after the mail.
                wanted = len(accepted) + seeded.randrange(10)
                eventually("further reports", lambda wanted=wanted: len(accepted) >= wanted)
                machine.cut_power()
            machine.await_mail(site)
            print(f"{site}: all {len(accepted) + 2} accepted reports count", flush=True)
        self.assertEqual({site for site, verdict in machine.verdicts().items() if verdict != "UP"}, set(sites))
        # A mail whose outcome was unknown is sent again, with the same id.
        mails = {mail["MessageID"]: mail for mail in machine.mails()[1:]}.values()
        self.assertEqual([mail["Text"] for mail in mails if "lost records" in mail["Text"]], [])
        subjects = [mail["Subject"].split()[:2] for mail in mails if "ALERTING" not in mail["Subject"]]
        self.assertEqual(subjects, [["DOWN", site] for site in sites])
