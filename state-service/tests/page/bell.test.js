import assert from "node:assert/strict";
import test from "node:test";

import { pass } from "./browser.js";
import { Bell, isWorse } from "../../page/bell.js";

test("the bell asks for the permission, and rings at most twice a minute", async () => {
  const shown = [];
  globalThis.Notification = class {
    static requestPermission = async () => (this.permission = "granted");
    constructor(text) {
      shown.push(text);
    }
  };
  const bell = new Bell();
  bell.ring("while it is off");
  await bell.toggle();
  for (const text of ["first", "second", "third"]) bell.ring(text);
  assert.deepEqual(shown, ["first"]);
  await pass(30_000);
  assert.deepEqual(shown, ["first", "third"]);
});

test("it rings when an alarm begins or becomes critical", () => {
  const row = (severity) => severity && { severity };
  for (const [old, fresh, rings] of [
    [undefined, "WARNING", true], ["NORMAL", "CRITICAL", true], ["WARNING", "CRITICAL", true],
    ["CRITICAL", "WARNING", false], ["CRITICAL", "CRITICAL", false], ["NORMAL", null, false], [undefined, "NORMAL", false],
  ]) assert.equal(isWorse(row(old), row(fresh)), rings, `${old} to ${fresh}`);
});
