"""Uses the API with requests, as mod.rs describes. Arguments: the URL of the service, and a site."""

import sys

import requests

service, site = sys.argv[1:]
url = f"{service}/v1/objects/{site}"
session = requests.Session()
session.auth, session.trust_env = ("jürgen", "süß"), False

report = {"verdict": "UNDER_ATTACK", "sequence": 1.0}
print(session.post(f"{url}/reports", params={"wait": "10s", "operator": ""}, json=report).status_code)
state = session.get(url)
print(state.status_code)
tag = state.headers["ETag"]
print(session.get(url, headers={"If-None-Match": tag}).status_code)
for _ in range(2):
    print(session.put(f"{url}/acknowledgement", headers={"If-Match": tag}, json={"note": "läuft"}).status_code)
verdicts = {"verdict": ["UNDER_ATTACK", "UNDETERMINED"]}
with session.get(f"{service}/v1/watch", params=verdicts, stream=True, timeout=20) as watch:
    print(next(watch.iter_lines()).decode())
