import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass } from "./browser.js";
import { operator } from "../../page/acts.js";
import { AgentsView, withdrawButton, stillLate } from "../../page/agents.js";
import { status } from "../../page/status.js";

const agent = (agent_id, more) => ({
  agent_id, max_silence_ms: 60_000, silent: false, disagrees: false, last_heard_ms: Date.now(), clock_offset_ms: -12,
  fresh_votes: 3, muted_votes: 0, alone: 0, only_voter: 0, mute: null, addresses: [], senders: [], last_warning: null,
  last_refusal: null, ...more,
});
const MUTE = { operator: "ann", note: "broken", expires_at_ms: null, partial: false };

test("the view lists problems first, and refreshes by itself", async () => {
  const list = { agents: [], unknown_senders: [], counted_at_ms: 1, truncated: false, partial: false };
  answers.set("GET /v1/agents", [200, list]);
  const [view] = new AgentsView({ query: () => "", changed() {} }).elements;
  await pass(0);
  assert.match(view.textContent, /No agent has reported yet/);

  const refusal = { at_ms: Date.now(), status: 401, reason: "<b>old</b> token", address: "10.0.0.7" };
  list.unknown_senders = [{ ...refusal, status: null, address: null }];
  list.agents = [
    agent("a", { clock_offset_ms: 90_000 }),
    agent("b", { mute: { ...MUTE, partial: true }, muted_votes: 7 }),
    agent("c", { senders: ["berlin", "paris"] }),
    agent("d", { disagrees: true, alone: 200 }),
    agent("e", { silent: true, last_heard_ms: null, last_refusal: refusal }),
  ];
  await pass(2_000);
  const [e, d, c, b, a] = view.childNodes[3].childNodes.map((section) => section.textContent);
  assert.match(e, /^e ◆ silent ◆ refused.*Not heard yet.*Refused 2 s ago \(401, from 10.0.0.7\): <b>old<\/b> token$/);
  assert.match(d, /^d ◆ disagrees.*alone in 200 alarms$/);
  assert.match(c, /several senders, one vote.*berlin, paris$/);
  assert.match(b, /Mute againUnmute.*7 muted votes.*Muted by ann: broken/);
  assert.match(a, /^aMuteHeard 2 s ago · expected every 1 min · 3 fresh votes · clock 1 min ahead$/);
  assert.match(view.textContent, /Unknown sendersRefused 2 s ago \(in Kafka\)/);

  answers.set("GET /v1/agents", [503, { detail: "starting" }]);
  operator.me = { roles: ["read"] };
  await pass(2_000);
  assert.match(view.textContent, /These values are old: starting.*alone in 200/);
  assert.doesNotMatch(view.textContent, /Unmute/);
  assert.equal(withdrawButton("shop", ["a"]), null);
});

test("the headline names expected agents with a problem, and muted ones", () => {
  const calm = { severities: { CLEAR: "NORMAL" }, counts: { CLEAR: 9 }, rows: [], isComplete: true };
  const silent = (id) => agent(id, { silent: true });
  for (const [agents, headline] of [
    [[agent("a"), agent("b", { silent: null }), agent("c", { disagrees: true, max_silence_ms: null })], "All is calm"],
    [[agent("a", { mute: MUTE, max_silence_ms: null })], "Agent a is muted"],
    [[agent("a", { mute: MUTE }), agent("b", { disagrees: true })], "Agent b disagrees"],
    [[silent("a"), silent("b")], "Agents a, b are silent"],
    [[..."abcde"].map(silent), "Agents a, b, c and 2 more are silent"],
  ]) assert.equal(status({ ...calm, agents }).headline, headline);
});

test("late reports are a problem only while the service says that reports are lost", () => {
  const late = [{ agent_id: "berlin" }];
  for (const [problems, agentsError, expected] of [[[{ reason: "reports_lost" }], "", late], [[], "", []], [[], "no response", late]]) {
    assert.deepEqual(stillLate(late, { problems, agentsError }), expected);
  }
});
