import assert from "node:assert/strict";
import test from "node:test";

import { answers, requests } from "./browser.js";
import { attempts, operator, perform } from "../../page/acts.js";

Object.assign(operator, { me: { name: "ann" }, changed() {}, say() {}, acted() {} });
const answer = (...results) => answers.set("PATCH /v1/objects", [200, { results }]);

test("undo gives each changed object back what it had", async () => {
  const before = { operator: "bob", note: "move", expires_at_ms: Date.now() + 60_000 };
  answer({ object_id: "new", status: 200 }, { object_id: "old", status: 200, before }, { object_id: "bad", status: 422, detail: "no" });
  assert.deepEqual(await perform(["new", "old", "bad"], "silence", { end: "1h" }), ["new", "old"]);
  assert.deepEqual([requests.length, operator.last.text, attempts.get("bad").error], [1, "✓ 2 objects silenced, 1 object failed: no", "no"]);
  await operator.last.undo();
  const sent = requests.slice(1).map(({ body }) => [body.action, body.objects.join(), body.note, body.expires_in]);
  assert.deepEqual(sent, [["CLEAR_SILENCE", "new", undefined, undefined], ["SILENCE", "old", "move", "60s"]]);
});

test("the acknowledgement of a colleague cannot be undone", async () => {
  answer({ object_id: "taken", status: 409, before: { operator: "bob" } });
  await perform(["taken"], "acknowledge");
  assert.deepEqual([operator.last.text, operator.last.undo], ["1 object skipped: already acknowledged", null]);
});
