import assert from "node:assert/strict";
import test from "node:test";

import { answers, requests } from "./browser.js";
import { operator, perform } from "../../page/acts.js";
import { releaseCommand } from "../../page/bans.js";

const HOUR = 3_600_000;

test("a release outlasts the last vote", () => {
  for (const [override, until_ms, votes_until_ms, action, expiresIn] of [
    [null, HOUR, 4 * HOUR, "SET_STATE", "241m"],
    [null, HOUR, undefined, "SET_STATE", "61m"],
    [null, -HOUR, -HOUR, "SET_STATE", "1m"],
    [{}, null, HOUR, "SET_STATE", "61m"],
    [{}, 9 * HOUR, null, "CLEAR_OVERRIDE", undefined],
  ]) {
    const command = releaseCommand({ state: { override }, until_ms, votes_until_ms }, "ALLOWED", null, 0);
    assert.deepEqual([command.action, command.expires_in], [action, expiresIn]);
  }
});

test("nothing is overridden if the ban has ended or cannot be read", async () => {
  Object.assign(operator, { me: { name: "ann" }, changed() {}, say() {}, acted() {} });
  for (const [answer, text] of [
    [[200, { objects: [{ state: { object_id: "192.0.2.10" } }] }], "1 object skipped: already released"],
    [[503, { detail: "starting" }], "1 object failed: cannot read its end: starting"],
  ]) {
    answers.set("GET /v1/routine", answer);
    await perform(["192.0.2.1"], "release");
    assert.equal(operator.last.text, text);
  }
  assert.ok(requests.every(({ body }) => !body));
});
