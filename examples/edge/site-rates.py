#!/usr/bin/env python3
"""Reports the requests per second of each site in a log whose lines begin with the site. See docs/guides/bans.md."""

import argparse
import http.client
import itertools
import json
import os
import re
import sys
import time
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path
from typing import BinaryIO

# A name has a letter, unlike the client's address with which the usual log begins.
SITE = re.compile(rb"((?=[0-9_.-]*[a-z])[a-z0-9_][a-z0-9_.-]{0,252}) ")
# A site without requests is reported for this many seconds, so that its alarm ends.
QUIET_SECONDS = 600
MAX_SITES = 10_000


class Log:
    """Follows a log through rotations, from its present end on."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.file: BinaryIO = path.open("rb")
        self.file.seek(0, os.SEEK_END)
        self.skipped: set[bytes] = set()

    def count(self) -> Counter[str]:
        """The number of new lines of each site."""
        sites: Counter[str] = Counter()
        old = os.fstat(self.file.fileno())
        position = self.file.tell()
        if old.st_size < position:
            position = self.file.seek(0)
        while position < old.st_size and (line := self.file.readline()).endswith(b"\n"):
            position += len(line)
            if site := SITE.match(line):
                sites[site[1].decode()] += 1
            elif len(self.skipped) < 20 and (name := line.partition(b" ")[0][:100]) not in self.skipped:
                self.skipped.add(name)
                print(f"requests for {name!r} do not count, because that is not a host name", file=sys.stderr)
        self.file.seek(position)
        if self.path.exists() and self.path.stat().st_ino != old.st_ino:
            rotated, self.file = self.file, self.path.open("rb")
            rotated.close()
            sites += self.count()
        return sites


def send(url: str, token: str, reports: list[dict[str, object]]) -> str:
    """Returns what the service says against the reports; empty if nothing."""
    request = urllib.request.Request(url, json.dumps(reports).encode(), {"Content-Type": "application/json"})
    if token:
        request.add_unredirected_header("Authorization", f"Bearer {token}")
    try:
        with urllib.request.urlopen(request, timeout=5) as answer:
            return str(json.load(answer).get("refused") or "")[:300]
    except urllib.error.HTTPError as error:
        return f"status {error.code}: {error.read(300)!r}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("log", type=Path)
    parser.add_argument("urls", nargs="+", metavar="url", help="of /v1/reports; after a failure, the next one is tried")
    parser.add_argument("--token-file", type=Path)
    parser.add_argument("--agent", help="the name of this edge, if there is no token")
    parser.add_argument("--every", type=float, default=2, help="seconds between two reports (default: 2)")
    args = parser.parse_args()
    if not args.log.is_file():
        parser.error(f"{args.log} does not exist: reload nginx, which creates it")
    log, urls, said, counted_at = Log(args.log), itertools.cycle(args.urls), "", time.monotonic()
    url, agent = next(urls), {"agent_id": args.agent} if args.agent else {}
    seen_at: dict[str, float] = {}
    while True:
        time.sleep(args.every)
        try:
            now, counts = time.monotonic(), log.count()
            seconds, counted_at = now - counted_at, now
            seen_at = {site: at for site, at in seen_at.items() if now - at < QUIET_SECONDS} | dict.fromkeys(counts, now)
            sites = sorted(seen_at, key=lambda site: -counts[site])[:MAX_SITES]
            reports = [{"object_id": site, "requests_per_second": round(counts[site] / seconds, 1), **agent} for site in sites]
            failure = send(url, args.token_file.read_text().strip() if args.token_file else "", reports)
        except (OSError, ValueError, http.client.HTTPException) as error:
            failure = str(error)
        url = next(urls) if failure else url
        status = f"rates are not reported: {failure}" if failure else "rates are reported"
        if status != said:
            print(said := status, file=sys.stderr)


if __name__ == "__main__":
    main()
