"""A token endpoint with the answers that Microsoft documents for client credentials. Its tokens last a minute.

The file /shared/secret has the valid client secret, and all others have expired. While the file /shared/down exists, the endpoint
answers 503. Dovecot can always check a token (RFC 7662), as a provider's mail server can.
"""

import json
import secrets
import ssl
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl

SHARED = Path("/shared")
LIFETIME_S = 60
expiries = {}


def issue(form):
    if (SHARED / "down").exists():
        return 503, {"error": "temporarily_unavailable"}
    if form.get("grant_type") != "client_credentials":
        return 400, {"error": "unsupported_grant_type"}
    if form.get("client_id") != "app":
        return 400, {"error": "unauthorized_client", "error_description": "AADSTS700016: Application was not found in the directory."}
    if form.get("scope") != "https://outlook.office365.com/.default":
        return 400, {"error": "invalid_scope", "error_description": "AADSTS1002012: The provided value for scope is not valid."}
    if form.get("client_secret") != (SHARED / "secret").read_text():
        return 401, {"error": "invalid_client", "error_description": "AADSTS7000222: The provided client secret keys are expired."}
    # As long as Microsoft's, so that it does not fit into the command AUTH.
    token = secrets.token_urlsafe(1200)
    expiries[token] = time.monotonic() + LIFETIME_S
    return 200, {"token_type": "Bearer", "expires_in": LIFETIME_S, "access_token": token}


def introspect(form):
    return 200, {"active": time.monotonic() < expiries.get(form.get("token"), 0), "username": "alerts@example.com"}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        form = dict(parse_qsl(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        status, answer = introspect(form) if self.path == "/introspect" else issue(form)
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 8000), Handler).serve_forever).start()
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(SHARED / "server.pem", SHARED / "server.key")
server = ThreadingHTTPServer(("", 443), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
