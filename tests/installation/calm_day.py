"""Measures a calm day of a new installation, and of one of the last release: three scenarios, and 80 reports a minute.

Run it on an idle machine: make test-installation TESTS=calm_day
"""

import contextlib
import os
import time
import unittest
from pathlib import Path

from machine import TOKENS, Machine, run
from test_installation import LAST_RELEASE

MINUTES = int(os.environ.get("MINUTES", "10"))
SITES = 40


def cpu_seconds():
    """Of Docker and all processes below it, including those that have ended, such as health checks."""
    processes = {}
    for file in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            name, fields = file.read_text().split(" (", 1)[1].rsplit(") ", 1)
            processes[file.parent.name] = (name, fields.split())

    def is_docker(pid):
        return pid in processes and (processes[pid][0].startswith(("dockerd", "containerd")) or is_docker(processes[pid][1][1]))

    return sum(int(ticks) for pid, (_, fields) in processes.items() if is_docker(pid) for ticks in fields[11:15]) / os.sysconf("SC_CLK_TCK")


def totals(machine):
    run("sync", "--file-system", machine.disk)
    device = machine.disk.stat().st_dev
    sectors = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()[6]
    return {
        "CPU seconds": cpu_seconds(),
        "MB appended to Kafka": sum(file.stat().st_size for file in machine.disk.glob("kafka/*/*.log")) / 1e6,
        "MB written to disk": int(sectors) * 512 / 1e6,
    }


def memory(machine):
    """As `docker stats` shows it, in MiB."""
    mib = {"MiB of memory": 0.0, "MiB of memory for Kafka and the registry": 0.0}
    for container, service in machine.containers().items():
        usage = run("docker", "stats", "--no-stream", "--format", "{{.MemUsage}}", container).split()[0]
        print(service, usage)
        used = float(usage[:-3]) * {"KiB": 1 / 1024, "MiB": 1, "GiB": 1024}[usage[-3:]]
        mib["MiB of memory"] += used
        if service in ("kafka", "registry"):
            mib["MiB of memory for Kafka and the registry"] += used
    return mib


def report_for(machine, minutes):
    reports = [(agent, f"site-{number}.example") for agent in TOKENS for number in range(SITES)]
    start = time.monotonic()
    for number, (agent, site) in enumerate(reports * minutes, 1):
        machine.report(agent, site, "UP")
        time.sleep(max(0, start + 60 * number / len(reports) - time.monotonic()))


class CalmDay(unittest.TestCase):
    def measure(self, release):
        machine = Machine(self, release, SCENARIO="site-down,site-attack,address-ban", BUILD_PROFILE="release")
        machine.up("--no-test-mail")
        report_for(machine, 2)
        before = totals(machine)
        report_for(machine, MINUTES)
        a_day = {f"{name} a day": (value - before[name]) * 24 * 60 / MINUTES for name, value in totals(machine).items()}
        results = a_day | memory(machine)
        print(run("du", "-sm", "kafka", "state", cwd=machine.disk), flush=True)
        self.assertEqual([mail["Subject"] for mail in machine.mails()], [])
        self.doCleanups()
        return results

    def test_nothing_rings(self):
        new, old = self.measure(None), self.measure(LAST_RELEASE)
        for name, value in new.items():
            print(f"{name}: {value:.0f}, which is {value / old[name]:.2f} of {old[name]:.0f}")
