import assert from "node:assert/strict";
import test from "node:test";

import { answers, requests } from "./browser.js";
import { attempts, objectChanged, operator, perform } from "../../page/acts.js";

Object.assign(operator, { me: { name: "ann" }, changed() {}, say() {}, acted() {} });
const answer = (...results) => answers.set("PATCH /v1/objects", [200, { results }]);

test("undo gives each changed object back what it had", async () => {
  const before = { operator: "bob", note: "move", expires_at_ms: Date.now() + 60_000 };
  answer({ object_id: "new", status: 200, issued_at_ms: 5 }, { object_id: "old", status: 200, before, issued_at_ms: 6 }, { object_id: "bad", status: 422, detail: "no" });
  assert.deepEqual(await perform(["new", "old", "bad"], "silence", { end: "1h" }), ["new", "old"]);
  assert.deepEqual([requests.length, operator.last.text, attempts.get("bad").error], [1, "✓ 2 objects silenced, 1 object failed: no", "no"]);
  await operator.last.undo();
  const sent = requests.slice(1).map(({ body }) => [body.action, body.objects.join(), body.note, body.expires_in]);
  assert.deepEqual(sent, [["CLEAR_SILENCE", "new", undefined, undefined], ["SILENCE", "old", "move", "60s"]]);
  assert.deepEqual(requests.slice(1).map(({ body }) => [body.operator, body.undo]), [
    [null, { restores: null, set_at_ms: { new: 5 } }], [null, { restores: "bob", set_at_ms: { old: 6 } }],
  ]);
});

test("the acknowledgement of a colleague cannot be undone", async () => {
  answer({ object_id: "taken", status: 409, before: { operator: "bob" } });
  await perform(["taken"], "acknowledge");
  assert.deepEqual([operator.last.text, operator.last.undo], ["1 object skipped: already acknowledged", null]);
});

test("an undo that comes after a colleague's action says so, and is not offered again", async () => {
  answer({ object_id: "shop", status: 200, issued_at_ms: 5 });
  await perform(["shop"], "acknowledge");
  answer({ object_id: "shop", status: 412, detail: "bob has acknowledged it since" });
  await operator.last.undo();
  const { text, isFailed, undo } = operator.last;
  assert.deepEqual([text, isFailed, undo], ["✕ Not undone for shop: bob has acknowledged it since", true, null]);
});

test("ending what has already ended claims no effect", async () => {
  answer({ object_id: "shop", status: 200, before: null });
  await perform(["shop"], "end", { what: "silence" });
  assert.deepEqual([operator.last.text, operator.last.undo], ["1 object skipped: already ended", null]);
});

test("an error is forgotten when its object changes", async () => {
  answer({ object_id: "shop", status: 422, detail: "nothing to acknowledge" });
  await perform(["shop"], "acknowledge");
  assert.equal(attempts.get("shop").error, "nothing to acknowledge");
  objectChanged("shop");
  assert.equal(attempts.has("shop"), false);
});
