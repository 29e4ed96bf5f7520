"""Follows docs/guides/your-own-scenario.md from a new crate to a mail in the installation."""

import re
import unittest

from machine import ROOT, TOKENS, Machine, eventually, fetch, run
from test_installation import QUICK_MAILS

PREFIX = "/scenarios/host-compromise"


def commit(folder):
    run("git", "init", "--quiet", cwd=folder)
    run("git", "add", "--all", cwd=folder)
    run("git", "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "--quiet", "--message=test", cwd=folder)


def apply_worked_example(crate):
    guide = (ROOT / "docs/guides/your-own-scenario.md").read_text()
    section = guide.split("## A rule that needs more than counting")[1].split("\n## ")[0]
    rules, methods, tests = re.findall(r"```rust\n(.*?)```", section, re.DOTALL)
    source = (crate / "src/lib.rs").read_text()
    source = re.sub(r"#\[derive\(Debug, Clone, clap::Args\)\].*?\n}\n", lambda _: rules, source, count=1, flags=re.DOTALL)
    (crate / "src/lib.rs").write_text(source.replace("    fn freshness_ms", methods + "    fn freshness_ms"))
    (crate / "src/tests.rs").write_text(tests)


def make_crate(machine):
    """Returns a clone of the crate's repository, which has only the files that git keeps."""
    commit(machine.clone)
    run("make", "new-scenario", "NAME=host-compromise", "FOLDER=..", cwd=machine.clone)
    apply_worked_example(machine.home / "host-compromise")
    commit(machine.home / "host-compromise")
    crate = machine.home / "elsewhere/host-compromise"
    run("git", "clone", "--quiet", machine.home / "host-compromise", crate)
    run(crate / "setup.sh")
    return crate


def fire(machine, agent, host):
    alert = {"status": "firing", "labels": {"alertname": {"berlin": "ReverseShell", "paris": "PortScan"}[agent], "instance": host}}
    url = f"http://{machine.address}{PREFIX}/v1/hooks/alertmanager"
    fetch(url, {"version": "4", "status": "firing", "alerts": [alert]}, f"Bearer {TOKENS[agent]}")


def hosts(machine):
    return {one["object_id"] for one in machine.get(f"{PREFIX}/v1/objects")["objects"]}


class OwnScenario(unittest.TestCase):
    def test_from_a_new_crate_to_a_mail(self):
        machine = Machine(self, **QUICK_MAILS)
        crate = make_crate(machine)
        agents = ",".join(f"{kind}-{name}:{token}" for kind, (name, token) in zip(["edr", "ids"], TOKENS.items(), strict=True))
        machine.set(SCENARIO=f"site-down,folder:{crate}", AGENT_TOKENS=agents, HOST_COMPROMISE__KINDS_NEEDED="many")
        self.assertIn("KINDS_NEEDED", machine.up(status=2))
        machine.set(HOST_COMPROMISE__KINDS_NEEDED="1")
        machine.up()
        # By default, one kind of sensor would not be enough.
        fire(machine, "berlin", "web-1")
        machine.await_mail("BROKEN web-1")

        image = f"{machine.home.name.lower()}x/host-compromise:1"
        run("docker", "build", "--quiet", "--build-arg=PROFILE=first-look", "--tag", image, crate)
        self.addCleanup(run, "docker", "rmi", "--force", image)
        machine.set(SCENARIO=f"site-down,image:{image}", HOST_COMPROMISE__KINDS_NEEDED="2")
        machine.up()
        fire(machine, "berlin", "web-2")
        eventually("one kind is not enough", lambda: machine.get(f"{PREFIX}/v1/objects/web-2")["verdict"] == "FINE")
        backup = machine.home / "backup.jsonl"
        backup.write_text(machine.compose("exec", "-T", "state-service-host-compromise", "state-service", "export", "-"))
        fire(machine, "paris", "web-2")
        machine.await_mail("BROKEN web-2")

        damaged = machine.home / "damaged.jsonl"
        damaged.write_text(backup.read_text().replace("web-2", "web-3"))
        containers = machine.containers()
        self.assertIn("the backup cannot be restored", machine.up("--restore", damaged, status=2))
        self.assertEqual(machine.containers(), containers)
        fire(machine, "berlin", "web-3")
        eventually("a host that the backup lacks", lambda: "web-3" in hosts(machine))
        machine.up("--restore", backup, "--skip-reports")
        self.assertEqual(hosts(machine), {"web-1", "web-2"})
