"""An installation of deploy/compose as a user has it, with a mail server, and with its volumes on a disk of its own."""

import base64
import fcntl
import http.client
import json
import os
import shutil
import socket
import struct
import subprocess
import tempfile
import time
import urllib.request
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PASSWORD = "pa$s wörd #1 of ann"
TOKENS = {"berlin": "b" * 24, "paris": "p" * 24}
VOLUMES = ["kafka", "state", "generated"]
# Stops a file system at once, without writing its data or its journal.
EXT4_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, struct.pack("I", 2)
NO_ANSWER = (OSError, http.client.HTTPException)


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def eventually(what, check, seconds=400):
    deadline, last = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if last := check():
                return last
        except NO_ANSWER as error:
            last = error
        time.sleep(0.5)
    raise AssertionError(f"not within {seconds} s: {what}; last result: {last}")


def fetch(url, body=None, login=""):
    headers = {"Authorization": login, "Content-Type": "application/json"}
    request = urllib.request.Request(url, body and json.dumps(body).encode(), headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=40) as answer:
        return json.load(answer)


def check_out(release, clone):
    """Without a release, takes the working tree as a hardened server would clone it."""
    archive = f"git archive {release}" if release else "git ls-files -z | tar -c --null -T -"
    unpack = f'umask {"022" if release else "027"}; tar -x --no-same-permissions -C "$0"'
    run("bash", "-o", "pipefail", "-c", f"{archive} | ({unpack})", clone, cwd=ROOT)


class Machine:
    def __init__(self, test, release=None, **settings):
        self.home = Path(tempfile.mkdtemp(prefix="installation-", suffix="x"))
        test.addCleanup(shutil.rmtree, self.home)
        self.clone, self.disk, self.image = (self.home / name for name in ["clone", "disk", "disk.img"])
        self.folder = self.clone / "deploy/compose"
        run("mkdir", self.clone, self.disk)
        run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0", self.image, "4G")
        run("mount", "-o", "loop", self.image, self.disk)
        test.addCleanup(run, "umount", "--lazy", self.disk)
        run("mkdir", *VOLUMES, cwd=self.disk)
        check_out(release, self.clone)
        assert "wrote" in self.up(status=2)
        self._configure(settings)
        test.addCleanup(self.compose, "--profile", "*", "down", "--volumes", "--rmi", "local", "--timeout", "0")
        self._start_mail()

    def _configure(self, settings):
        mine = {
            "services": {"mail": {"image": "axllent/mailpit:v1.31", "ports": ["127.0.0.1::8025"], "healthcheck": {"disable": True}}},
            "volumes": {name: {"driver_opts": {"type": "none", "o": "bind", "device": str(self.disk / name)}} for name in VOLUMES},
        }
        (self.folder / "mine.yaml").write_text(json.dumps(mine))
        (self.folder / "compose.override.yaml").write_text("# Written by up.sh from .env. Do not edit.\nservices: {}\n")
        with socket.create_server(("127.0.0.1", 0)) as free:
            self.address = f"127.0.0.1:{free.getsockname()[1]}"
        self.set(
            COMPOSE_PROJECT_NAME=self.home.name.replace("_", "x"),
            COMPOSE_FILE="compose.yaml:compose.override.yaml:mine.yaml",
            BUILD_PROFILE="first-look",
            PUBLISH_AT=self.address,
            SMTP_URL="smtp://mail:1025",
            NOTIFIER_FROM="alerts@example.com",
            NOTIFIER_TO="ops@example.com",
            ADMIN_PASSWORD=PASSWORD,
            AGENT_TOKENS=",".join(map(":".join, TOKENS.items())),
        )
        self.set(**settings)

    def set(self, **settings):
        file = self.folder / ".env"
        lines = [line for line in file.read_text().splitlines() if line.split("=")[0] not in settings]
        file.write_text("\n".join(lines + [f"{name}='{value}'" for name, value in settings.items()]) + "\n")

    def write_config(self, name, text):
        file = self.folder / "config" / name
        file.touch(mode=0o600)
        file.write_text(text)

    def add_service(self, name, service):
        file = self.folder / "mine.yaml"
        mine = json.loads(file.read_text())
        mine["services"][name] = service
        file.write_text(json.dumps(mine))
        self.compose("up", "--detach", name)

    def switch_to(self, release):
        """Checks out another release, or without one the working tree, and keeps the user's files."""
        kept = self.folder.rename(self.home / "kept")
        shutil.rmtree(self.clone)
        self.folder.parent.mkdir(parents=True)
        kept.rename(self.folder)
        check_out(release, self.clone)

    def delete_all_data(self):
        self.compose("down", "--volumes")
        # Docker leaves the contents of a volume that is bound to a folder.
        run("rm", "-r", *VOLUMES, cwd=self.disk)
        run("mkdir", *VOLUMES, cwd=self.disk)
        self._start_mail()

    def _start_mail(self):
        self.compose("up", "--detach", "mail")
        self.mail_url = "http://" + self.compose("port", "mail", "8025").strip()

    def up(self, *flags, status=0):
        done = subprocess.run([self.folder / "up.sh", *flags], check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        assert done.returncode == status, done.stdout[-5000:]
        return done.stdout

    def compose(self, *arguments):
        return run("docker", "compose", "--progress", "quiet", *arguments, cwd=self.folder, stdin=subprocess.DEVNULL)

    def containers(self):
        """The service of each container, by its id."""
        lines = self.compose("ps", "--all", "--format", "{{.ID}} {{.Service}}").splitlines()
        return {container: service for container, service in map(str.split, lines) if service != "mail"}

    def get(self, path):
        return fetch(f"http://{self.address}{path}", login="Basic " + base64.b64encode(f"admin:{PASSWORD}".encode()).decode())

    def report(self, agent, site, verdict, prefix=""):
        fetch(f"http://{self.address}{prefix}/v1/objects/{site}/reports", {"verdict": verdict}, f"Bearer {TOKENS[agent]}")

    def verdicts(self):
        found, page = {}, {"next": ""}
        while page.get("next") is not None:
            page = self.get(f"/v1/objects?limit=1000&after={page['next']}")
            found |= {one["object_id"]: one["verdict"] for one in page["objects"]}
        return found

    def mails(self):
        """The oldest first."""
        listed = fetch(f"{self.mail_url}/api/v1/messages?limit=500")["messages"]
        return [fetch(f"{self.mail_url}/api/v1/message/{one['ID']}") for one in reversed(listed)]

    def await_mail(self, text):
        eventually(f"a mail with {text}", lambda: any(text in mail["Subject"] + mail["Text"] for mail in self.mails()))

    def raise_alarm(self, site):
        for agent in TOKENS:
            self.report(agent, site, "DOWN")
        self.await_mail(site)

    def cut_power(self):
        """Boots from what has reached the disk. As after a reboot, the containers start in no order."""
        containers = list(self.containers())
        run("docker", "kill", *containers)
        disk = os.open(self.disk, os.O_RDONLY)
        fcntl.ioctl(disk, EXT4_SHUTDOWN, NO_LOG_FLUSH)
        os.close(disk)
        run("cp", "--sparse=always", self.image, self.home / "copy.img")
        run("umount", self.disk)
        run("mount", "-o", "loop", (self.home / "copy.img").replace(self.image), self.disk)
        run("docker", "start", *containers)
