import assert from "node:assert/strict";
import test from "node:test";

import { pass } from "./browser.js";
import { Poll } from "../../page/poll.js";

test("reads never overlap, the last value outlasts a failure, and a stop is final", async () => {
  const reads = [];
  const poll = new Poll(() => new Promise((resolve, reject) => reads.push({ resolve, reject })), 60_000, () => {});
  await pass(0);
  poll.refresh();
  assert.equal(reads.length, 1);
  reads[0].resolve("first");
  await pass(0);
  reads[1].reject(new TypeError());
  await pass(5_000);
  assert.deepEqual([poll.value, poll.error], ["first", "the service does not respond"]);
  poll.stop();
  reads[2].resolve("late");
  await pass(600_000);
  assert.equal(reads.length, 3);
});
