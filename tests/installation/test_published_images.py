"""Installs and upgrades from images in a registry on loopback, in clones that have nothing to compile."""

import os
import re
import shutil
import socket
import subprocess
import tempfile
import unittest
from pathlib import Path

from machine import ROOT, Machine, eventually, fetch, run
from test_installation import QUICK_MAILS

PUBLISHED = "deploy/images/published.Dockerfile"
RELEASE = re.findall(r"^ARG RELEASE=(.*)", (ROOT / PUBLISHED).read_text(), re.MULTILINE)[0]
EARLIER = "0.0.1"
TARGETS = ["state-service", "notifier", "setup", "installer", "proxy", "kafka", "registry"]


def start_registry(test):
    """Returns its address."""
    home = Path(tempfile.mkdtemp(prefix="registry-"))
    test.addCleanup(shutil.rmtree, home)
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    (home / "config.yml").write_text(f"version: 0.1\nstorage: {{filesystem: {{rootdirectory: {home}}}}}\nhttp: {{addr: '{address}'}}\n")
    launchers = run(ROOT / "scripts/unpack.sh", "docker-registry").strip()
    program = shutil.which("docker-registry") or f"{launchers}/docker-registry"
    registry = subprocess.Popen([program, "serve", home / "config.yml"], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    test.addCleanup(registry.wait)
    test.addCleanup(registry.terminate)
    eventually("the registry answers", lambda: fetch(f"http://{address}/v2/_catalog"))
    return address


def publish(repository):
    """Pushes this release, and an earlier one that differs in a variable. Afterwards, only the registry has them."""
    run(ROOT / "scripts/publish.sh", "images", repository, *TARGETS, env=os.environ | {"BUILD_PROFILE": "first-look"})
    for target in TARGETS:
        current, earlier = (f"{repository}:{release}-{target}" for release in [RELEASE, EARLIER])
        run("docker", "build", "--quiet", "--load", "--tag", earlier, "-", input=f"FROM {current}\nENV IS_EARLIER=1")
        run("docker", "push", "--quiet", earlier)
        run("docker", "rmi", earlier, current)


def remove_sources(machine):
    for name in ["Dockerfile", "Cargo.toml"]:
        (machine.clone / name).unlink()


def set_release(machine, release):
    file = machine.clone / PUBLISHED
    file.write_text(file.read_text().replace(f"RELEASE={RELEASE}", f"RELEASE={release}"))


def earlier_containers(machine):
    return {one for one in machine.containers() if "IS_EARLIER" in run("docker", "inspect", one)}


class PublishedImages(unittest.TestCase):
    def test_installation_and_upgrade(self):
        repository = f"{start_registry(self)}/team/shared-state"
        publish(repository)
        self.assertEqual(run("docker", "images", "--quiet", repository), "")

        machine = Machine(self, IMAGE_REPOSITORY=f"{repository}-misspelt", SCENARIO="site-down,site-attack", **QUICK_MAILS)
        remove_sources(machine)
        self.assertIn("IMAGE_REPOSITORY: cannot pull", machine.up(status=2))
        machine.set(IMAGE_REPOSITORY=repository)
        set_release(machine, EARLIER)
        machine.up()
        self.assertEqual(earlier_containers(machine), set(machine.containers()))
        machine.raise_alarm("shop.example")

        machine.switch_to(None)
        remove_sources(machine)
        machine.up()
        self.assertEqual(earlier_containers(machine), set())
        self.assertEqual(machine.verdicts()["shop.example"], "DOWN")
        machine.raise_alarm("blog.example")
