#!/usr/bin/env python3
"""Reports the bans that CrowdSec and fail2ban hold on this edge. See docs/guides/bans.md.

Changes are sent at once, and all bans again each minute, so that a lost or late message does no lasting harm.
"""

import argparse
import ast
import functools
import http.client
import itertools
import json
import math
import os
import re
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

FAILURES = (OSError, ValueError, KeyError, SyntaxError, http.client.HTTPException, subprocess.SubprocessError)
REPEAT_SECONDS = 60
# A release is repeated for this long.
RELEASE_SECONDS = 600
# The service accepts votes for a week. A longer ban is prolonged by each repeat.
MAX_SECONDS = 6 * 86_400
BATCH = 5_000
UNITS = {"h": 3600, "m": 60, "s": 1}
# All edges have the decisions of the community's lists, so these are no votes.
OWN_ORIGINS = ("crowdsec", "cscli", "cscli-import")


class Ban(NamedTuple):
    # In seconds since 1970; 0 for a release.
    end: float
    reason: str


Bans = dict[str, Ban]
Items = list[dict[str, object]]


def run(*command: str) -> str:
    done = subprocess.run(command, text=True, errors="replace", capture_output=True, timeout=30, check=False)
    if done.returncode != 0:
        raise subprocess.SubprocessError(f"{' '.join(command)}: {done.stderr.strip()[-300:]}")
    return done.stdout


def longest(bans: list[tuple[str, Ban]]) -> Bans:
    """The longest ban of each address, unless it has ended."""
    return {address: ban for address, ban in sorted(bans) if ban.end > time.time()}


class CrowdSec:
    """Asks the Local API as a bouncer does. cscli would hide all but the newest decision about an address."""

    def __init__(self, url: str, key_file: Path) -> None:
        self.url, self.key_file = url.rstrip("/"), key_file
        # Edges that share a Local API would each vote with the same decisions, so one attack would count as two.
        host = urllib.parse.urlsplit(url).hostname or ""
        try:
            socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
        except OSError as error:
            raise ValueError(f"{url} is not this machine: report the bans of a Local API only where it runs") from error

    def __call__(self) -> Bans:
        headers = {"X-Api-Key": self.key_file.read_text().strip(), "User-Agent": "report-bans/1"}
        request = urllib.request.Request(f"{self.url}/v1/decisions?type=ban&origins={','.join(OWN_ORIGINS)}", headers=headers)
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as answer:
            decisions = json.load(answer) or []
        found = []
        for one in decisions:
            is_own_ban = one["type"] == "ban" and one["origin"] in OWN_ORIGINS and not one.get("simulated")
            if is_own_ban and one["scope"].lower() in ("ip", "range") and not one["duration"].startswith("-"):
                seconds = sum(float(number) * UNITS.get(unit, 0) for number, unit in re.findall(r"([\d.]+)(\D+)", one["duration"]))
                found.append((one["value"], Ban(time.time() + seconds, one["scenario"])))
        return longest(found)


class Fail2ban:
    def __init__(self, jails: list[str]) -> None:
        self.jails = jails
        # For each jail: its addresses, when their ends were read, and its bans.
        self.known: dict[str, tuple[set[str], float, list[tuple[str, Ban]]]] = {}

    def __call__(self) -> Bans:
        banned = {jail: set(addresses) for one in ast.literal_eval(run("fail2ban-client", "banned")) for jail, addresses in one.items()}
        if missing := set(self.jails) - set(banned):
            raise ValueError(f"fail2ban has no jail {', '.join(sorted(missing))}")
        found = []
        for jail in self.jails or banned:
            addresses, read_at, bans = self.known.get(jail, (set(), -math.inf, []))
            # Each start of the client is expensive.
            if addresses != banned[jail] or (addresses and time.monotonic() - read_at > REPEAT_SECONDS):
                lines = re.findall(r"(\S+)\s.* = (.+)", run("fail2ban-client", "get", jail, "banip", "--with-time"))
                bans = [(address, Ban(time.mktime(time.strptime(end, "%Y-%m-%d %H:%M:%S")), jail)) for address, end in lines]
                self.known[jail] = banned[jail], time.monotonic(), bans
            found += bans
        return longest(found)


class Reporter:
    """Sends what the service does not know yet. Its file lets releases survive a restart."""

    def __init__(self, state_file: Path) -> None:
        self.state_file = state_file
        stored = json.loads(state_file.read_text()) if state_file.exists() else {"votes": {}, "held": {}}
        # Until when the service may count a vote for each address.
        self.votes: dict[str, float] = stored["votes"]
        # The bans of each detector.
        self.held = {name: {address: Ban(*ban) for address, ban in bans.items()} for name, bans in stored["held"].items()}
        self.confirmed: Bans = {}
        self.repeated_at = -math.inf
        self.refusal = ""

    def store(self, votes: dict[str, float]) -> None:
        if votes != self.votes:
            new = self.state_file.with_suffix(".new")
            with new.open("w") as file:
                json.dump({"votes": votes, "held": self.held}, file)
                file.flush()
                os.fsync(file.fileno())
            new.replace(self.state_file)
            self.votes = votes

    def report(self, held: dict[str, Bans], send: Callable[[Items], dict[str, str]]) -> None:
        now, self.held = time.time(), held
        is_repeat = time.monotonic() - self.repeated_at >= REPEAT_SECONDS
        votes = {address: end for address, end in self.votes.items() if end > now}
        wanted = dict.fromkeys(votes, Ban(0, "")) | longest([ban for bans in held.values() for ban in bans.items()])
        unknown = Ban(-math.inf, "")
        due = {address: ban for address, ban in wanted.items() if is_repeat or abs(ban.end - self.confirmed.get(address, unknown).end) > 5}
        # A request that fails may still have arrived.
        self.store(votes | {address: max(votes.get(address, 0), min(ban.end, now + MAX_SECONDS)) for address, ban in due.items()})
        items: Items = [
            {"address": address, "reason": ban.reason, "seconds": max(0, math.ceil(min(ban.end - now, MAX_SECONDS)))}
            for address, ban in due.items()
        ]
        refused: dict[str, str] = {}
        # An empty repeat says that this edge is alive.
        for start in range(0, max(len(items), is_repeat), BATCH):
            refused |= send(items[start : start + BATCH])
        released = (address for address, ban in due.items() if not ban.end and address not in refused)
        self.store(self.votes | {address: min(votes[address], now + RELEASE_SECONDS) for address in released})
        self.confirmed = {address: due.get(address) or self.confirmed[address] for address in wanted}
        if is_repeat:
            self.repeated_at = time.monotonic()
            self.refusal = "; ".join(itertools.islice(refused.values(), 5))


def post(url: str, token_file: Path | None, items: Items) -> dict[str, str]:
    """Returns the reason for each address that is refused."""
    request = urllib.request.Request(url, json.dumps(items).encode(), {"Content-Type": "application/json"})
    if token_file:
        request.add_unredirected_header("Authorization", f"Bearer {token_file.read_text().strip()}")
    try:
        with urllib.request.urlopen(request, timeout=15) as answer:
            refused = json.load(answer)["refused"]
    except urllib.error.HTTPError as error:
        if error.code != 422:
            raise ValueError(f"status {error.code}: {error.read(300)!r}") from error
        refused = json.load(error)["refused"]
    return {str(items[one["index"]]["address"]): one["detail"] for one in refused}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("urls", nargs="+", metavar="url", help="of /v1/hooks/bans; after a failure, the next one is tried")
    parser.add_argument("--crowdsec", type=Path, metavar="KEY_FILE", help="report CrowdSec's bans, with this key of a bouncer")
    parser.add_argument("--crowdsec-url", default="http://127.0.0.1:8080", help="of its Local API (default: %(default)s)")
    parser.add_argument("--fail2ban", action="store_true", help="report the bans of all jails")
    parser.add_argument("--jail", action="append", default=[], help="report the bans of only this jail; repeatable")
    parser.add_argument("--token-file", type=Path)
    parser.add_argument("--state-file", type=Path, default=Path("/var/lib/report-bans/votes.json"))
    parser.add_argument("--every", type=float, default=5, help="seconds between two looks at the detectors (default: 5)")
    args = parser.parse_args()
    detectors: dict[str, Callable[[], Bans]] = {"fail2ban": Fail2ban(args.jail)} if args.fail2ban or args.jail else {}
    try:
        if args.crowdsec:
            detectors["CrowdSec"] = CrowdSec(args.crowdsec_url, args.crowdsec)
    except ValueError as error:
        parser.error(str(error))
    if not detectors:
        parser.error("name a detector: --crowdsec or --fail2ban")
    # The state file has the addresses of visitors.
    os.umask(0o077)
    try:
        args.state_file.parent.mkdir(parents=True, exist_ok=True)
        reporter = Reporter(args.state_file)
    except FAILURES as error:
        parser.error(f"{args.state_file} cannot be read; mend or delete it: {error}")
    # The last two answers of each detector. One that stops or starts has no bans for a moment, which is no release.
    answers = {name: [reporter.held.get(name, {})] for name in detectors}
    urls, said = itertools.cycle(args.urls), ""
    url = next(urls)
    while True:
        problems = []
        for name, detector in detectors.items():
            try:
                answers[name] = [answers[name][-1], detector()]
            except FAILURES as error:
                problems.append(f"{name} cannot be read, so its bans stay until their ends: {error}")
        try:
            reporter.report({name: last[0] | last[-1] for name, last in answers.items()}, functools.partial(post, url, args.token_file))
        except FAILURES as error:
            problems.append(f"bans are not reported: {error}")
            url = next(urls)
        status = "; ".join(problems) or "bans are reported" + (reporter.refusal and f", except these: {reporter.refusal}")
        # The messages of the detectors have a time.
        if re.sub(r"\d", "", status) != re.sub(r"\d", "", said):
            print(said := status, file=sys.stderr)
        time.sleep(args.every)


if __name__ == "__main__":
    main()
