#!/usr/bin/env python3
"""Keeps nginx or nftables up to date with the list of a state service. See docs/guides/bans.md.

While the service gives no whole list, each entry of the last one stays in force until its end.
"""

import argparse
import http.client
import ipaddress
import itertools
import math
import re
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from pathlib import Path

SITE = re.compile(r"[a-z0-9_][a-z0-9_.-]{0,252}")
FAILURES = (OSError, ValueError, http.client.HTTPException, subprocess.SubprocessError)
UNTIL, TIME_FORMAT = " # until ", "%Y-%m-%dT%H:%M:%S%z"
# Prerouting also sees the packets that are forwarded to containers, and UDP is for HTTP/3.
TABLE = """table inet {name} {{
  set banned4 {{ type ipv4_addr; flags interval, timeout; }}
  set banned6 {{ type ipv6_addr; flags interval, timeout; }}
  chain prerouting {{
    type filter hook prerouting priority raw;
    meta l4proto {{ tcp, udp }} th dport {{ {ports} }} ip saddr @banned4 drop
    meta l4proto {{ tcp, udp }} th dport {{ {ports} }} ip6 saddr @banned6 drop
  }}
}}"""

# The end of each entry, in seconds since 1970 by this machine's clock; infinite if it has none.
Entries = dict[str, float]


def parse(text: str, clock_offset: float = 0) -> Entries:
    lines = (line.partition(UNTIL) for line in text.splitlines() if line and not line.startswith("#"))
    return {name: datetime.strptime(end, TIME_FORMAT).timestamp() + clock_offset if end else math.inf for name, _, end in lines}


def fetch(url: str, token: str, tag: str) -> tuple[Entries, str] | None:
    """The list, and its tag. None if the list still has `tag`."""
    request = urllib.request.Request(url, headers={"If-None-Match": tag} if tag else {})
    if token:
        request.add_unredirected_header("Authorization", f"Bearer {token}")
    try:
        with urllib.request.urlopen(request, timeout=10) as answer:
            # A proxy's login page or empty answer must not become an empty list.
            if answer.headers.get_content_type() != "text/plain" or not answer.headers["ETag"]:
                raise ValueError("the answer is not a list: the path must be /v1/list")
            offset = time.time() - parsedate_to_datetime(answer.headers["Date"]).timestamp() if answer.headers["Date"] else 0
            return parse(answer.read().decode(), offset if abs(offset) > 5 else 0), answer.headers["ETag"]
    except urllib.error.HTTPError as error:
        if error.code == 304:
            return None
        raise ValueError(f"status {error.code}: {error.read(300)!r}") from error


def run(*command: str, text: str = "") -> str:
    done = subprocess.run(command, input=text, text=True, errors="replace", capture_output=True, timeout=60, check=False)
    if done.returncode != 0:
        raise subprocess.SubprocessError(f"{' '.join(command)}: {done.stderr.strip()[:1000]}")
    return done.stdout


def replace(file: Path, text: str) -> None:
    """Writes a file so that nginx never reads half of it."""
    new = file.with_name(f".{file.name}.new")
    new.write_text(text)
    new.replace(file)


def children(parent: str) -> set[str]:
    """The ids of the processes that a process has started."""
    found = set()
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            if stat.read_text(errors="replace").rpartition(") ")[2].split()[1] == parent:
                found.add(stat.parent.name)
        except (OSError, IndexError):
            continue
    return found


def reload_nginx() -> None:
    """`nginx -s reload` only sends a signal. That nginx has accepted its settings shows in its new workers."""
    settings = re.sub(r"#.*", "", run("nginx", "-T"))
    named = re.search(r"""(?:^|[;}\s])pid\s+["']?([^\s;"']+)""", settings)
    pid_file = Path(named[1] if named else "/run/nginx.pid")
    master = pid_file.read_text().strip() if pid_file.exists() else ""
    before = children(master)
    run("nginx", "-s", "reload")
    if not before:
        print(f"the reload is not checked, because {pid_file} names no process with workers", file=sys.stderr)
        return
    deadline = time.monotonic() + 8
    while not children(master) - before:
        if time.monotonic() > deadline:
            raise subprocess.SubprocessError("nginx has kept its old settings: see its error log")
        time.sleep(0.2)


class Nginx:
    """Writes the list into a file that nginx includes. Each reload leaves old workers behind, so changes are collected."""

    def __init__(self, file: Path, has_sites: bool, reload_every: float) -> None:
        self.file, self.has_sites, self.reload_every = file, has_sites, reload_every
        self.next_reload = 0.0
        self.failure = ""
        self.entries: Entries | None = None

    def stored(self) -> Entries | None:
        """The entries in the file, so that they also end after a restart of this script."""
        name = r'^if \(\$server_name = "(\S+)".*\}' if self.has_sites else r"^(\S+) 1;"
        return parse(re.sub(name, r"\1", self.file.read_text(), flags=re.MULTILINE))

    def line(self, name: str, end: float) -> str:
        comment = "" if math.isinf(end) else UNTIL + datetime.fromtimestamp(end, UTC).strftime(TIME_FORMAT)
        if self.has_sites:
            # A map would fail for a long name, and one with patterns would overwrite the captures of a location.
            return f'if ($server_name = "{name}") {{ set $flooded 1; }}{comment}\n' if SITE.fullmatch(name) else ""
        network = ipaddress.ip_network(name)
        # nginx takes this address for an error.
        return "" if str(network.network_address) == "255.255.255.255" else f"{network} 1;{comment}\n"

    def enforce(self, entries: Entries) -> bool:
        """Returns False if a change has to wait. After a failure, the file is as before, so that nginx can still start."""
        if entries == self.entries:
            return True
        self.entries = None
        old, new = self.file.read_text(), "".join(itertools.starmap(self.line, entries.items()))
        if re.sub(" #.*", "", old) == re.sub(" #.*", "", new):
            replace(self.file, new)
        elif time.monotonic() < self.next_reload:
            if self.failure:
                raise subprocess.SubprocessError(self.failure)
            return False
        else:
            self.next_reload = time.monotonic() + self.reload_every
            replace(self.file, new)
            try:
                reload_nginx()
            except BaseException as error:
                self.failure = str(error)
                replace(self.file, old)
                raise
        self.entries, self.failure = entries, ""
        return True


class Nftables:
    """Fills the sets of a table, which it creates if needed. The kernel ends each entry, even without this script."""

    # A reload of the firewall can remove the table, so the list is applied again after this many seconds.
    REPEAT = 30
    # An entry outlasts its end by this many seconds, because the service may still list it then.
    MARGIN = 45

    def __init__(self, table: str, ports: str) -> None:
        self.table, self.ports = table, ports
        self.entries: Entries | None = None
        self.applied_at = 0.0

    def stored(self) -> Entries | None:
        return None

    def enforce(self, entries: Entries) -> bool:
        if entries == self.entries and time.monotonic() - self.applied_at < self.REPEAT:
            return True
        try:
            table = run("nft", "--terse", "list", "table", "inet", self.table)
        except subprocess.SubprocessError:
            table = ""
        # A flush of the table keeps its sets, but removes the rules that use them.
        commands = [] if "@banned4" in table else [TABLE.format(name=self.table, ports=self.ports)]
        has_timeouts = bool(commands or re.search(r"set banned4 \{[^}]*timeout", table))
        networks = {ipaddress.ip_network(name): end for name, end in entries.items()}
        for version in (4, 6):
            elements, last_address = [], -1
            own = [network for network in networks if network.version == version]
            for network in sorted(own, key=lambda network: (int(network.network_address), network.prefixlen)):
                # A set refuses a network inside of another.
                if int(network.network_address) > last_address:
                    last_address = int(network.broadcast_address)
                    seconds = max(0.0, networks[network] - time.time()) + self.MARGIN
                    elements.append(f"{network} timeout {seconds:.0f}s" if has_timeouts and seconds < 1e7 else str(network))
            commands.append(f"flush set inet {self.table} banned{version}")
            if elements:
                commands.append(f"add element inet {self.table} banned{version} {{ {', '.join(elements)} }}")
        # One file is one transaction.
        run("nft", "-f", "-", text="\n".join(commands) + "\n")
        self.entries, self.applied_at = entries, time.monotonic()
        return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["nginx-addresses", "nginx-sites", "nftables"])
    parser.add_argument("target", help="the file that nginx includes, or the name of the table of nftables")
    parser.add_argument("urls", nargs="+", metavar="url", help="of the list; after a failure, the next one is tried")
    parser.add_argument("--token-file", type=Path)
    parser.add_argument("--every", type=float, default=2, help="seconds between two requests (default: 2)")
    parser.add_argument("--reload-every", type=float, default=20, help="least seconds between two reloads of nginx (default: 20)")
    parser.add_argument("--ports", default="80,443", help="that a new table of nftables closes (default: 80,443)")
    args = parser.parse_args()
    edge: Nginx | Nftables = Nftables(args.target, args.ports)
    if args.kind != "nftables":
        edge = Nginx(Path(args.target), args.kind == "nginx-sites", args.reload_every)
    # An exception lets a reload that was interrupted restore its file.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        entries = edge.stored()
    except FAILURES:
        entries = None
    urls, tag, said = itertools.cycle(args.urls), "", ""
    url = next(urls)
    while True:
        try:
            entries, tag = fetch(url, args.token_file.read_text().strip() if args.token_file else "", tag) or (entries, tag)
            active, status = entries, ""
        except FAILURES as error:
            active = entries and {name: end for name, end in entries.items() if end > time.time()}
            status, url = f"the entries of the last list stay in force until their ends: {error}", next(urls)
        try:
            is_in_force = active is None or edge.enforce(active)
            status = status or ("the list is up to date" if is_in_force else "a change waits for the next reload")
        except FAILURES as error:
            status = f"the list is not in force: {error}"
        # The messages of nginx have a time and a process id.
        if re.sub(r"\d", "", status) != re.sub(r"\d", "", said):
            print(said := status, file=sys.stderr)
        time.sleep(args.every)


if __name__ == "__main__":
    main()
