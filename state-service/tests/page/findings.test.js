import assert from "node:assert/strict";
import test from "node:test";

import "./browser.js";
import { causeOf } from "../../page/findings.js";
import { unit } from "../../page/show.js";
import { totals } from "../../page/storm.js";
import { steps } from "../../page/story.js";

test("the cause is that of most agents, or all findings on a tie, or the strongest attack", (context) => {
  context.after(() => (unit.text = "/s"));
  const details = (cause, kinds) => ({ cause, findings: [...kinds].map((kind) => ({ kind })) });
  const peak = { kind: "c", rate: 9 };
  for (const [text, incident, expected] of [
    ["ms", { peak, details: details("a", "aac") }, "a"],
    ["ms", { peak, details: details(null, "acac") }, "a; c"],
    ["ms", { peak, details: details(null, "abcde") }, "a; b; c; and 2 more"],
    ["ms", { peak }, "c"],
    ["/s", { peak, details: details("a", "aac") }, "c"],
    ["/s", { peak: { kind: "c", rate: null }, details: details(null, "ac") }, "a; c"],
    ["/s", null, undefined],
  ]) {
    unit.text = text;
    assert.equal(causeOf(incident), expected);
  }
});

test("the headline names a finding once, even if several objects have it among others", () => {
  const row = (kinds) => ({ kind: [...kinds].join("; "), incident: { details: { findings: [...kinds].map((kind) => ({ kind })) } } });
  assert.deepEqual(totals([row("ab"), row("bc"), { kind: "b" }]).kinds, ["b", "a", "c"]);
});

test("a timeline names each finding and each operator", () => {
  const action = (action, more) => ({ event: "ACTION", action, operator: "ann", ...more });
  for (const [step, expected] of [
    [{ event: "FINDING", agent_id: "falco", verdict: "FAILS", kind: "<b>shell" }, "falco found: <b>shell"],
    [{ event: "FINDING", agent_id: "berlin", verdict: "FAILS" }, "berlin reported “fails”"],
    [{ event: "TAKEN", operator: "ann", note: "on it" }, "ann acknowledged it: on it"],
    [action("CLEAR_ACKNOWLEDGEMENT", { is_undo: true, note: "undo" }), "ann undid the acknowledgement"],
    [action("ACKNOWLEDGE", { is_undo: true, target: "bob" }), "ann pressed Undo, so bob has it again"],
    [action("WITHDRAW_VOTE", { target: "falco" }), "ann withdrew the vote of falco"],
    [action("SET_STATE", { target: "WORKS" }), "ann set the verdict to “works”"],
    [action("CLEAR_SILENCE"), "ann ended the silence"],
    [action("OF_A_LATER_RELEASE"), "ann of a later release"],
  ]) assert.equal(steps([{ at_ms: 0, ...step }]).lastChild.lastChild.textContent, expected);
});
