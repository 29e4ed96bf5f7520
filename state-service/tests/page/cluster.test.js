import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass } from "./browser.js";
import { ClusterView } from "../../page/cluster.js";

test("the view shows how far a takeover is, which standby is behind, and which mails wait", async () => {
  const restore = { remaining: 1_000, records_per_second: 500, seconds_left: 2 };
  const task = { partition: 0, owner: "a", running: false, standbys: [{ instance: "b", lag: 42 }] };
  const instances = [{ id: "a", present: true, restores: { 0: restore } }, { id: "b", present: true, restores: {} }];
  answers.set("GET /v1/cluster", [200, { instances, tasks: [task], strangers: [], version: "1.2.3" }]);
  const [view] = new ClusterView({ query: () => "" }).elements;
  const shows = async (label, text) => {
    await pass(1_000);
    assert.match(view.childNodes.find((part) => part.attributes["aria-label"] === label).textContent, text);
  };

  await shows("Instance a", / 0 %, 2 s/);
  assert.match(view.textContent, /version 1\.2\.3/);
  restore.remaining = 250;
  await shows("Instance a", / 75 %, 2 s/);
  await shows("Instance b", /−42/);
  task.running = true;
  await shows("Changes", /partition 0 processed by a/);
  assert.doesNotMatch(view.textContent, /Not processed/);

  const problems = ["smtp: connection refused"];
  answers.set("GET /v1/notices", [200, { waiting: 3, waiting_since_ms: Date.now(), refused: 1, problems }]);
  await shows("Notifications", /3 changes not sent yet.*1 message permanently rejected.*smtp: connection refused/);
});

test("many idle objects are named with the flag that removes them", async () => {
  answers.set("GET /v1/cluster", [200, { instances: [], tasks: [], strangers: [] }]);
  const page = { query: () => "", summary: { idle: 9_999 } };
  const [view] = new ClusterView(page).elements;
  await pass(1_000);
  assert.doesNotMatch(view.textContent, /forget/);
  page.summary.idle = 10_000;
  await pass(1_000);
  assert.match(view.textContent, /10,000 objects have no fresh vote.*--forget-after/);
});
