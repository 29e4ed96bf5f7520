import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import test from "node:test";

import "./browser.js";
import { exampleCommand } from "../../page/welcome.js";

/** The arguments that curl gets from a shell, at second 7. */
function argumentsOf(command) {
  const script = `curl() { printf '%s\\n' "$@"; }; date() { echo 7; }; TOKEN=secret; ${command}`;
  return execFileSync("sh", ["-c", script], { encoding: "utf8" }).trimEnd().split("\n");
}

test("the command sends the example with the present time", () => {
  const usual = { report: { agent_id: "a", observed_at_ms: 1, sequence: 2 }, time: { path: "/observed_at_ms", per_second: 1_000 } };
  const own = (per_second) => ({ report: { say: "it's $HOME", when: { at: 1 } }, time: { path: "/when/at", per_second } });
  for (const [example, expected] of [
    [usual, { agent_id: "a" }],
    [own(1), { say: "it's $HOME", when: { at: 7 } }],
    [own(1_000_000), { say: "it's $HOME", when: { at: 7_000_000 } }],
  ]) assert.deepEqual(JSON.parse(argumentsOf(exampleCommand(example, "http://page.test/v1/reports", false)).at(-1)), expected);
});

test("with access control, the token names the agent", () => {
  const sent = argumentsOf(exampleCommand({ report: { object_id: "o", agent_id: "a" }, time: null }, "http://page.test/", true));
  assert.deepEqual([sent[2], sent.at(-1)], ["Authorization: Bearer secret", '{"object_id":"o"}']);
});
