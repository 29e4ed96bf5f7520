#!/usr/bin/env python3
"""Reports the bans that CrowdSec and fail2ban hold on this edge. See docs/guides/bans.md.

Changes are sent at once, and all bans again each minute, so that a lost or late message does no lasting harm.
"""

import argparse
import ast
import csv
import functools
import http.client
import itertools
import json
import math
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


class Ban(NamedTuple):
    # In seconds since 1970; 0 for a release.
    end: float
    reason: str


Bans = dict[str, Ban]


def run(*command: str) -> str:
    done = subprocess.run(command, text=True, errors="replace", capture_output=True, timeout=30, check=False)
    if done.returncode != 0:
        raise subprocess.SubprocessError(f"{' '.join(command)}: {done.stderr.strip()[-300:]}")
    return done.stdout


def longest(bans: list[tuple[str, Ban]]) -> Bans:
    """The longest ban of each address, unless it has ended."""
    return {address: ban for address, ban in sorted(bans) if ban.end > time.time()}


class CrowdSec:
    def __init__(self) -> None:
        self.is_checked = False

    def check_own_api(self) -> None:
        """Edges that share a Local API would each vote with the same decisions, so one attack would count as two."""
        login = Path(run("cscli", "config", "show", "--key", "Config.API.Client.CredentialsFilePath").strip().strip('"'))
        url = re.search(r"""^[^#\n]*\burl: *["']?(http[^\s"',]+)""", login.read_text(), re.MULTILINE)
        if url and (host := urllib.parse.urlsplit(url[1]).hostname):
            try:
                socket.create_server((host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET).close()
            except OSError as error:
                raise ValueError(f"CrowdSec's Local API is at {host}: report its bans only from that machine") from error
        self.is_checked = True

    def __call__(self) -> Bans:
        if not self.is_checked:
            self.check_own_api()
        found = []
        for row in csv.DictReader(run("cscli", "decisions", "list", "--type=ban", "--limit=0", "--output=raw").splitlines()):
            scope, _, address = row["ip"].partition(":")
            if scope.lower() in ("ip", "range") and row["simulated"] != "true" and not row["expiration"].startswith("-"):
                seconds = sum(float(number) * UNITS.get(unit, 0) for number, unit in re.findall(r"([\d.]+)(\D+)", row["expiration"]))
                found.append((address, Ban(time.time() + seconds, row["reason"])))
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
    """Sends what the service does not know yet."""

    def __init__(self, state_file: Path) -> None:
        self.state_file = state_file
        # Until when the service may count a vote for each address. With this file, a release survives a restart.
        self.votes: dict[str, float] = json.loads(state_file.read_text()) if state_file.exists() else {}
        self.confirmed: Bans = {}
        self.repeated_at = -math.inf

    def store(self, votes: dict[str, float]) -> None:
        if votes != self.votes:
            new = self.state_file.with_suffix(".new")
            new.write_text(json.dumps(votes))
            new.replace(self.state_file)
            self.votes = votes

    def report(self, held: Bans, may_release: bool, send: Callable[[list[dict[str, object]]], None]) -> None:
        now = time.time()
        is_repeat = time.monotonic() - self.repeated_at >= REPEAT_SECONDS
        votes = {address: end for address, end in self.votes.items() if end > now}
        wanted = dict.fromkeys(votes if may_release else (), Ban(0, "")) | held
        unknown = Ban(-math.inf, "")
        due = {address: ban for address, ban in wanted.items() if is_repeat or abs(ban.end - self.confirmed.get(address, unknown).end) > 5}
        # A request that fails may still have arrived.
        self.store(votes | {address: max(votes.get(address, 0), min(ban.end, now + MAX_SECONDS)) for address, ban in due.items()})
        items: list[dict[str, object]] = [
            {"address": address, "reason": ban.reason, "seconds": max(0, math.ceil(min(ban.end - now, MAX_SECONDS)))}
            for address, ban in due.items()
        ]
        # An empty repeat says that this edge is alive.
        for start in range(0, max(len(items), is_repeat), BATCH):
            send(items[start : start + BATCH])
        self.store(self.votes | {address: min(votes[address], now + RELEASE_SECONDS) for address, ban in due.items() if not ban.end})
        self.confirmed = {address: due.get(address) or self.confirmed[address] for address in wanted}
        if is_repeat:
            self.repeated_at = time.monotonic()


def post(url: str, token_file: Path | None, items: list[dict[str, object]]) -> None:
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
    if refused:
        print(f"{len(refused)} of {len(items)} bans do not count; the first: {refused[0]['detail']}", file=sys.stderr)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("urls", nargs="+", metavar="url", help="of /v1/hooks/bans; after a failure, the next one is tried")
    parser.add_argument("--crowdsec", action="store_true", help="report CrowdSec's decisions of the type ban")
    parser.add_argument("--fail2ban", action="store_true", help="report the bans of all jails")
    parser.add_argument("--jail", action="append", default=[], help="report the bans of only this jail; repeatable")
    parser.add_argument("--token-file", type=Path)
    parser.add_argument("--state-file", type=Path, default=Path("/var/lib/report-bans/votes.json"))
    parser.add_argument("--every", type=float, default=5, help="seconds between two looks at the detectors (default: 5)")
    args = parser.parse_args()
    detectors: list[Callable[[], Bans]] = [CrowdSec()] if args.crowdsec else []
    if args.fail2ban or args.jail:
        detectors.append(Fail2ban(args.jail))
    if not detectors:
        parser.error("name a detector: --crowdsec or --fail2ban")
    try:
        args.state_file.parent.mkdir(parents=True, exist_ok=True)
        reporter = Reporter(args.state_file)
    except FAILURES as error:
        parser.error(f"{args.state_file} cannot be read; mend or delete it: {error}")
    # The last two answers of each detector. One that stops or starts has no bans for a moment, which is no release.
    answers: list[list[Bans]] = [[] for _ in detectors]
    urls, said = itertools.cycle(args.urls), ""
    url = next(urls)
    while True:
        problems = []
        for detector, last in zip(detectors, answers, strict=True):
            try:
                last[:] = [*last[-1:], detector()]
            except FAILURES as error:
                problems.append(f"a detector cannot be read, so its bans stay until their ends: {error}")
        held = longest([ban for last in answers if last for ban in (last[0] | last[-1]).items()])
        try:
            reporter.report(held, all(len(last) == 2 for last in answers), functools.partial(post, url, args.token_file))
        except FAILURES as error:
            problems.append(f"bans are not reported: {error}")
            url = next(urls)
        status = "; ".join(problems) or "bans are reported"
        # The messages of the detectors have a time.
        if re.sub(r"\d", "", status) != re.sub(r"\d", "", said):
            print(said := status, file=sys.stderr)
        time.sleep(args.every)


if __name__ == "__main__":
    main()
