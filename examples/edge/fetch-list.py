#!/usr/bin/env python3
"""Keeps nginx or nftables up to date with the list of a state service. See docs/guides/bans.md.

If the service gives no whole list, the last one stays in force.
"""

import argparse
import http.client
import ipaddress
import itertools
import re
import subprocess
import sys
import time
import urllib.error
import urllib.request
from pathlib import Path

SITE = re.compile(r"[a-z0-9_][a-z0-9_.-]{0,252}")
FAILURES = (OSError, ValueError, http.client.HTTPException, subprocess.SubprocessError)


def fetch(url: str, token: str, tag: str) -> tuple[list[str], str] | None:
    """The lines of the list, and its tag. None if the list still has `tag`."""
    request = urllib.request.Request(url, headers={"If-None-Match": tag} if tag else {})
    if token:
        request.add_unredirected_header("Authorization", f"Bearer {token}")
    try:
        with urllib.request.urlopen(request, timeout=10) as answer:
            # A proxy's login page or empty answer must not become an empty list.
            if answer.headers.get_content_type() != "text/plain" or not answer.headers["ETag"]:
                raise ValueError("the answer is not a list: the path must be /v1/list")
            return answer.read().decode().splitlines(), answer.headers["ETag"]
    except urllib.error.HTTPError as error:
        if error.code == 304:
            return None
        raise ValueError(f"status {error.code}: {error.read(300)!r}") from error


def run(*command: str, text: str = "") -> None:
    done = subprocess.run(command, input=text, text=True, capture_output=True, timeout=60, check=False)
    if done.returncode != 0:
        raise subprocess.SubprocessError(f"{' '.join(command)}: {done.stderr.strip()[:1000]}")


def replace(file: Path, text: str) -> None:
    """Writes a file so that nginx never reads half of it."""
    new = file.with_name(f".{file.name}.new")
    new.write_text(text)
    new.replace(file)


def reload_nginx(file: Path, lines: list[str]) -> None:
    """Makes nginx use these lines. After a failure, the file is as before, so that nginx can still start."""
    old, new = file.read_text(), "".join(f"{line}\n" for line in lines)
    if new == old:
        return
    replace(file, new)
    try:
        run("nginx", "-t", "-q")
        run("nginx", "-s", "reload")
    except FAILURES:
        replace(file, old)
        raise


def enforce(kind: str, target: str, lines: list[str]) -> None:
    if kind == "nginx-sites":
        # A map would fail for a long name, and one with patterns would overwrite the captures of a location.
        sites = filter(SITE.fullmatch, lines)
        reload_nginx(Path(target), [f'if ($server_name = "{site}") {{ set $flooded 1; }}' for site in sites])
        return
    networks = [ipaddress.ip_network(line) for line in lines]
    if kind == "nginx-addresses":
        # nginx takes this address for an error.
        usable = (network for network in networks if str(network.network_address) != "255.255.255.255")
        reload_nginx(Path(target), [f"{network} 1;" for network in usable])
        return
    commands = []
    for version in (4, 6):
        elements = ", ".join(str(network) for network in networks if network.version == version)
        commands.append(f"flush set inet {target} banned{version}")
        if elements:
            commands.append(f"add element inet {target} banned{version} {{ {elements} }}")
    # One file is one transaction.
    run("nft", "-f", "-", text="\n".join(commands) + "\n")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=["nginx-addresses", "nginx-sites", "nftables"])
    parser.add_argument("target", help="the file that nginx includes, or the name of the table of nftables")
    parser.add_argument("urls", nargs="+", metavar="url", help="of the list; after a failure, the next one is tried")
    parser.add_argument("--token-file", type=Path)
    parser.add_argument("--every", type=float, default=2, help="seconds between two requests (default: 2)")
    args = parser.parse_args()
    urls, tag, said, enforced_at = itertools.cycle(args.urls), "", "", 0.0
    url = next(urls)
    while True:
        try:
            # A reload of the firewall empties its sets, so the list is applied again each minute.
            known = tag if time.monotonic() - enforced_at < 60 else ""
            fetched = fetch(url, args.token_file.read_text().strip() if args.token_file else "", known)
            if fetched:
                enforce(args.kind, args.target, fetched[0])
                tag, enforced_at = fetched[1], time.monotonic()
            status = "the list is up to date"
        except FAILURES as error:
            status = f"the last list stays in force: {error}"
            url = next(urls)
        # The messages of nginx have a time and a process id.
        if re.sub(r"\d", "", status) != re.sub(r"\d", "", said):
            print(said := status, file=sys.stderr)
        time.sleep(args.every)


if __name__ == "__main__":
    main()
