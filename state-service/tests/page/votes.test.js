import assert from "node:assert/strict";
import test from "node:test";

import "./browser.js";
import { ballot, chipsOf, isUnwatched, outvoted, silent } from "../../page/votes.js";

const SEVERITIES = { CLEAR: "NORMAL", UNDER_ATTACK: "CRITICAL", UNDETERMINED: null };
const votes = (...verdicts) => verdicts.map((verdict, n) => ({ agent_id: `waf-${n + 1}`, verdict }));
const shown = (some) => ballot(chipsOf(some, SEVERITIES)).childNodes.map((chip) => `${chip.attributes.class} ${chip.textContent}`);

test("each agent has a chip in the colour and shape of its vote", () => {
  assert.deepEqual(shown(votes("CLEAR", "UNDER_ATTACK")), ["normal ●waf-1", "critical ▲waf-2"]);
  assert.deepEqual(shown(votes("210")), ["numeric waf-1210"]);
  assert.deepEqual(shown([{ agent_id: "a\u202e", verdict: "CLEAR" }]), ["normal ●a‹U+202E›"]);
});

test("the equal votes of many agents share a chip, and the number of chips is bounded", () => {
  assert.deepEqual(shown(votes("UNDER_ATTACK", ...Array(999).fill("CLEAR"))), ["normal ●999 agents", "critical ▲1 agent"]);
  assert.equal(shown(votes(...Array.from({ length: 200 }, (_, n) => `${n}`))).length, 8);
});

test("an object is said to outvote an agent only if the votes have made it normal", () => {
  const state = { basis: "VOTES", verdict: "CLEAR", votes: votes("CLEAR", "CLEAR", "UNDER_ATTACK") };
  assert.equal(outvoted(state, SEVERITIES, { countsVotes: true }), "No alarm: only 1 of 3 says “under attack”");
  for (const change of [{ basis: "OVERRIDE" }, { verdict: "UNDER_ATTACK" }, { kept_until_ms: 1 }, { votes: votes("CLEAR") }]) {
    assert.equal(outvoted({ ...state, ...change }, SEVERITIES), "");
  }
});

test("the number of votes is given as the reason only if it is one", () => {
  for (const [verdicts, countsVotes, expected] of [
    [["UNDER_ATTACK", "UNDER_ATTACK"], false, "No alarm, although 2 agents say “under attack”"],
    [["UNDER_ATTACK", "CLEAR"], false, "No alarm, although 1 agent says “under attack”"],
    [["UNDER_ATTACK"], true, "1 agent says “under attack”, but an alarm needs 2"],
    [["UNDER_ATTACK", "UNDER_ATTACK"], true, "No alarm, although 2 agents say “under attack”"],
  ]) assert.equal(outvoted({ basis: "VOTES", verdict: "CLEAR", votes: votes(...verdicts) }, SEVERITIES, { countsVotes, agentsForAlarm: 2 }), expected);
});

test("the normal votes of silent agents do not look healthy", (context) => {
  context.after(() => (silent.agentIds = []));
  silent.agentIds = ["waf-1", "waf-2"];
  assert.deepEqual(shown(votes("CLEAR", "UNDER_ATTACK", "CLEAR")), ["unknown silent ?waf-1", "critical silent ▲waf-2", "normal ●waf-3"]);
  assert.deepEqual(shown(votes(...Array(10).fill("CLEAR"))), ["normal ●8 agents", "unknown silent ?2 agents"]);
  const unwatched = (...verdicts) => isUnwatched({ severity: "NORMAL", override: null, votes: votes(...verdicts) });
  assert.deepEqual([unwatched("CLEAR", "CLEAR"), unwatched("CLEAR", "CLEAR", "CLEAR"), unwatched()], [true, false, false]);
});
