"""Mail with OAuth 2 through Postfix and Dovecot, with nothing but the notifier's image and `.env`."""

import os
import time
import unittest

from machine import ROOT, TOKENS, Machine, eventually, run
from test_installation import QUICK_MAILS

SECONDS = 60 * int(os.environ.get("MINUTES", "10"))
ALARMS = 40


def start_provider(machine):
    """Returns the folder through which the test controls the token endpoint."""
    shared = machine.home / "provider"
    shared.mkdir()
    certificate = ["-subj", "/CN=provider", "-addext", "subjectAltName=DNS:provider", "-keyout", "server.key", "-out", "server.pem"]
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-days", "2", *certificate, cwd=shared)
    machine.write_config("ca.pem", (shared / "server.pem").read_text())
    machine.add_service("provider", {"build": str(ROOT / "tests/installation/provider"), "volumes": [f"{shared}:/shared"]})
    return shared


class MailProvider(unittest.TestCase):
    def test_tokens_during_an_outage_and_a_new_secret(self):
        machine = Machine(
            self,
            SMTP_URL="smtp+starttls://provider:25",
            SMTP_CA_FILE="ca.pem",
            SMTP_USER="alerts@example.com",
            SMTP_TOKEN_URL="https://provider/contoso/oauth2/v2.0/token",
            SMTP_CLIENT_ID="app",
            SMTP_CLIENT_SECRET_FILE="secret",
            NOTIFIER_FROM="",
            **QUICK_MAILS,
        )
        provider = start_provider(machine)
        (provider / "secret").write_text("s3cret-1")
        machine.write_config("secret", "s3cret-0\n")
        self.assertIn("the client secret has expired", machine.up(status=2))
        machine.write_config("secret", "s3cret-1\n")
        machine.up()
        containers = machine.containers()

        # The endpoint is down for a fifth of the time. Later, the secret expires, and its replacement comes late.
        events = {
            8: (provider / "down").touch,
            16: (provider / "down").unlink,
            22: lambda: (provider / "secret").write_text("s3cret-2"),
            28: lambda: machine.write_config("secret", "s3cret-2\n"),
        }
        sites = [f"site-{number}.example" for number in range(ALARMS)]
        start = time.monotonic()
        for number, site in enumerate(sites):
            events.get(number, lambda: None)()
            for agent in TOKENS:
                machine.report(agent, site, "DOWN")
            time.sleep(max(0, start + SECONDS * (number + 1) / ALARMS - time.monotonic()))

        def all_are_mailed():
            text = " ".join(mail["Text"] for mail in machine.mails())
            return all(site in text for site in sites)

        eventually("a mail for each alarm", all_are_mailed)
        self.assertEqual({mail["From"]["Address"] for mail in machine.mails()}, {"alerts@example.com"})
        self.assertEqual(machine.containers(), containers)
        log = machine.compose("logs", "notifier")
        self.assertIn("the client secret has expired", log)
        self.assertNotIn("s3cret", log)
        self.assertIn("sasl_method=XOAUTH2", machine.compose("logs", "provider"))
