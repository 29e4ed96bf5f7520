import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass } from "./browser.js";
import { explanation, openChecks, outlook, runbook } from "../../page/object.js";
import { clock } from "../../page/show.js";
import { Story, steps } from "../../page/story.js";
import { isHeld } from "../../page/votes.js";

test("the outlook counts the present agents, or else further ones", () => {
  const votes = Array.from({ length: 7 }, (_, n) => ({ verdict: n ? "UNDER_ATTACK" : "CLEAR", weight: 1 }));
  const said = (needed) => outlook({ verdict: "UNDER_ATTACK", severity: "CRITICAL", votes }, needed, { CLEAR: "NORMAL" });
  assert.deepEqual(said({ votes: { CLEAR: 6, UNDER_ATTACK: 0 }, agents: { CLEAR: 4 } }), ["4 of 7 agents must say “clear” to end it."]);
  assert.deepEqual(said({ votes: { CLEAR: 6 } }), ["6 more agents must say “clear” to end it."]);
  assert.deepEqual(said({ votes: { CLEAR: null }, agents: { CLEAR: null } }), []);
});

test("an agent's open checks are shown with their words and their end", () => {
  const report = { agent_id: "a", verdict: "DOWN", observed_at_ms: 1, sequence: 1, detail: "<b>no answer</b>" };
  const checks = [
    { check_id: "certificate", open: false, valid_until_ms: null, report },
    { check_id: "probe", open: true, valid_until_ms: Date.now() + 60_000, report },
    { check_id: null, open: true, valid_until_ms: null, report: { ...report, detail: null } },
  ];
  const [probe, unnamed, ...others] = openChecks(checks).childNodes.map((item) => item.textContent);
  assert.match(probe, /^probe, down: detail <b>no answer<\/b>, ends .*\d\d:\d\d$/);
  assert.deepEqual([unnamed, others], ["unnamed check, down", []]);
  for (const none of [undefined, checks.slice(0, 1)]) assert.equal(openChecks(none), null);
});

test("events are listed by what happened, also below their threshold", () => {
  const events = [{ kind: "XSS", key: "192.0.2.1" }, { kind: "<b>", key: null }, { kind: "XSS", key: "192.0.2.2" }];
  const text = (check) => openChecks([{ check_id: "waf", events, report: {}, ...check }]).textContent;
  assert.equal(text({ open: false, events_needed: 10 }), "waf, 3 of the 10 neededXSS: 192.0.2.1, 192.0.2.2<b>: 1 time");
  assert.match(text({ open: true, events_needed: 3, valid_until_ms: Date.now() }), /^waf, has reached its threshold of 3, ends /);
});

test("only a runbook on the web is a link", () => {
  assert.equal(runbook("https://wiki.example/ddos").attributes.href, "https://wiki.example/ddos");
  for (const text of ["javascript:alert(1)//https://a", "the red folder"]) assert.equal(runbook(text), text);
});

test("a story says who was told", async () => {
  answers.set("GET /v1/incidents/1", [200, { story: [{ event: "TOLD", at_ms: 0, recipient: "oncall@example.com", news: "UNDER ATTACK" }] }]);
  const story = new Story("1", () => {});
  await pass(0);
  assert.match(steps(story.incident.story).textContent, /oncall@example.com was notified: UNDER ATTACK/);
});

test("a kept verdict is not shown as the result of the votes", () => {
  const state = { verdict: "UNDETERMINED", basis: "TIE", votes: [], kept_until_ms: null };
  assert.equal(explanation(state), "The votes are tied.");
  assert.match(explanation({ ...state, kept_until_ms: clock.now() + 170_000 }), /^The verdict is kept after an outage.* 2 min left/);
});

test("the explanation says the count once, in the scenario's words if it has some", () => {
  const state = { verdict: "DOWN", basis: "VOTES", votes: [{ verdict: "DOWN" }, { verdict: "DOWN" }] };
  const why = "2 votes for DOWN, 2 needed";
  assert.equal(explanation(state, { countsVotes: true }), "2 of 2 agents say so.");
  assert.equal(explanation(state, { countsVotes: false }), "The scenario's rule has decided this from the reports of 2 agents.");
  assert.equal(explanation({ ...state, why }), `${why}.`);
  assert.equal(explanation({ ...state, why, basis: "OVERRIDE" }), `An operator decides, not the votes: ${why}.`);
});

test("a held alarm is recognised by its reason", () => {
  assert.deepEqual(["HELD", "DISMISSED", null].map((reason) => isHeld({ reason })), [true, false, false]);
});
