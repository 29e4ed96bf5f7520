import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass, streams } from "./browser.js";
import { Watch } from "../../page/watch.js";

function follow() {
  const watch = new Watch(() => {});
  watch.follow(["UNDER_ATTACK"]);
  return watch;
}
const send = (name, data = { at_ms: Date.now() }) =>
  streams.at(-1).dispatchEvent(Object.assign(new Event(name), { data: JSON.stringify(data), lastEventId: "7" }));
const attack = (id) => send("state", { object_id: id, verdict: "UNDER_ATTACK", votes: [] });

test("during a long snapshot, the page is neither live nor lost", async () => {
  const watch = follow();
  for (let beat = 0; beat < 10; beat++) {
    send("alive");
    await pass(2_000);
  }
  assert.deepEqual([watch.live, watch.lost], [false, false]);
  send("live");
  assert.equal(watch.live, true);
});

test("after 5 s without news, the page is lost and connects again", async () => {
  const watch = follow();
  send("live");
  await pass(4_000);
  assert.equal(watch.live, true);
  await pass(1_000);
  assert.deepEqual([watch.live, watch.lost, streams.length], [false, true, 2]);
});

test("a new connection continues at the last event, unless the service says that it is too old", async () => {
  follow();
  send("live");
  for (const status of [200, 503, 410]) {
    answers.set("GET /v1/watch", [status]);
    streams.at(-1).close();
    streams.at(-1).onerror();
    await pass(1_000);
  }
  assert.deepEqual(streams.map(({ url }) => url.includes("last_event_id=7")), [false, true, true, false]);
});

test("after a long time without events, a new snapshot removes the attacks that have ended", async () => {
  const watch = follow();
  ["ended", "lasting"].forEach(attack);
  send("live");
  await pass(90_000);
  attack("lasting");
  assert.equal(watch.live, false);
  send("live");
  assert.deepEqual([...watch.objects.keys()], ["lasting"]);
});

test("the page knows when it was away", async () => {
  const watch = follow();
  send("live");
  await pass(10_000);
  send("alive");
  assert.equal(watch.away, null);
  const from = Date.now();
  await pass(90_000);
  send("live");
  assert.deepEqual(watch.away, { from, until: from + 90_000 });
});

test("a suspended watch frees its connection, and connects again when the page runs on", async () => {
  const watch = new Watch(() => {});
  watch.follow(["DOWN"]);
  watch.suspend();
  assert.equal(streams[0].readyState, EventSource.CLOSED);
  await pass(10_000);
  assert.equal(streams.length, 2);
});
