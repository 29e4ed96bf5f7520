import assert from "node:assert/strict";
import test from "node:test";

import "./browser.js";
import { status } from "../../page/status.js";

const CALM = {
  scenario: "site-attack",
  severities: { CLEAR: "NORMAL", UNDER_ATTACK: "CRITICAL", UNDETERMINED: null },
  counts: { CLEAR: 9, UNDER_ATTACK: 0, UNDETERMINED: 0 },
  rows: [],
  notices: { waiting: 0, problems: [] },
  cluster: { tasks: [{ standbys: [{}] }] },
  isComplete: true,
};
const row = (condition) => ({ condition, verdict: "CLEAR", alarm: "UNDER_ATTACK" });
/** A silence for all objects, with its start and end in hours from now. @param {number} from @param {number} until */
const work = (from, until) => ({ from_ms: Date.now() + from * 3_600_000, until_ms: Date.now() + until * 3_600_000 });

test("the worst reason decides the icon and the title", () => {
  // Each case adds a worse reason to those before it.
  let facts = CALM;
  for (const [more, icon, title] of [
    [{}, "calm", "site-attack"],
    [{ notices: { waiting: 3, is_retrying: false, problems: [] } }, "calm", "site-attack"],
    [{ counts: { CLEAR: 9, UNDETERMINED: 1 } }, "warning", "1 object without a verdict"],
    [{ cluster: { instances: [{}, {}], tasks: [{ standbys: [] }] } }, "warning", "No standby"],
    [{ unread: "an earlier release is running" }, "warning", "Incidents cannot be read"],
    [{ notices: { waiting: 3, problems: [] } }, "warning", "Emails cannot be sent"],
    [{ notices: { failed: "no notifier is active" } }, "warning", "Emails cannot be sent"],
    [{ counts: { CLEAR: 1, UNDETERMINED: 9 } }, "warning", "Too few agents agree"],
    [{ counts: { UNDETERMINED: 9 } }, "warning", "Nobody reports"],
    [{ counts: { CLEAR: 0 } }, "warning", "Nobody reports"],
    [{ late: [{ agent_id: "waf-1", age_ms: 7_200_000 }] }, "warning", "Reports arrive too late"],
    [{ behindMs: 300_000 }, "warning", "5 min behind"],
    [{ rows: [row("overruled")] }, "warning", "(1) set to clear against the agents"],
    [{ rows: [row("overruled"), row("silent")] }, "alarm", "(1) under attack, agents silent"],
    [{ counts: { UNDER_ATTACK: 2 } }, "alarm", "(2) under attack"],
    [{ isLost: true }, "lost", "Not live: (2) under attack"],
  ]) {
    facts = { ...facts, ...more };
    assert.deepEqual([status(facts).icon, status(facts).title], [icon, title]);
  }
});

test("the page is not calm while it may lack something", () => {
  for (const lack of [{ isComplete: false }, { isComplete: false, counts: {} }, { isLost: true, notices: { failed: "no answer" } }]) {
    const { icon, headline } = status({ ...CALM, ...lack });
    assert.equal(icon, "lost");
    assert.doesNotMatch(headline, /calm|Nobody|Emails/);
  }
});

test("bans are calm, and so is a time without any", () => {
  const bans = { ...CALM, severities: { ALLOWED: "NORMAL", BANNED: "NORMAL", UNDETERMINED: null }, routine: ["BANNED"] };
  for (const counts of [{ ALLOWED: 5, BANNED: 900 }, { ALLOWED: 0, BANNED: 0 }]) {
    assert.equal(status({ ...bans, counts }).headline, "All is calm");
  }
});

test("each problem of alerting is one reason", () => {
  const late = [{ agent_id: "waf-1", age_ms: 7_200_000 }];
  for (const [reason, blocks_alarms, more, title] of [
    ["login_refused", false, {}, "A login was rejected"],
    ["of_a_later_release", true, {}, "Alarms may not get through"],
    ["partition_stopped", true, { agentsError: "partial" }, "Some reports are not processed"],
    ["partition_behind", true, {}, "The state is behind"],
    ["partition_behind", true, { behindMs: 300_000 }, "5 min behind"],
    ["reports_lost", false, { late }, "Reports arrive too late"],
    ["reports_lost", true, { late }, "Reports are being lost"],
    ["agent_silent", false, {}, "Too few agents report steadily"],
    ["stale_votes", false, {}, "Alarms depend on a silent agent"],
    ["too_few_agents", false, {}, "Too few agents report"],
    ["too_few_agents", false, { counts: {} }, "Nobody reports"],
  ]) {
    const problem = { reason, blocks_alarms, detail: "Why." };
    const { icon, reasons } = status({ ...CALM, ...more, problems: [problem, problem] });
    assert.deepEqual([icon, reasons.map((one) => one.title)], [blocks_alarms ? "alarm" : "warning", [title]]);
  }
});

test("an outage is red, unless the work is planned", () => {
  const problems = [{ reason: "too_few_agents", blocks_alarms: true, detail: "Why." }];
  for (const counts of [CALM.counts, { UNDETERMINED: 9 }]) {
    const { look, headline } = status({ ...CALM, counts, problems });
    assert.deepEqual([look, headline], ["critical", "Too few agents report: no new alarm can begin"]);
  }
  assert.equal(status({ ...CALM, problems, plannedWork: work(-11, 1) }).look, "warning");
  assert.equal(status({ ...CALM, problems, plannedWork: work(-13, 1) }).look, "critical");
});

test("while all objects are silenced, the headline says until when", () => {
  const silenced = { ...row("alarm"), verdict: "UNDER_ATTACK", silence: {} };
  for (const more of [{}, { counts: { UNDER_ATTACK: 1 }, rows: [silenced] }, { behindMs: 300_000 }]) {
    const { look, headline } = status({ ...CALM, ...more, plannedWork: work(-1, 720) });
    assert.equal(look, "warning");
    assert.match(headline, /^No alarm is sent until \d+ \w+ .*\d\d:\d\d$/);
  }
  for (const plannedWork of [work(1, 2), work(-2, -1)]) assert.equal(status({ ...CALM, plannedWork }).headline, "All is calm");
});

test("alarms without a route are named", () => {
  const notices = { unrouted: { count: 200, objects: ["a", "b", "c", "d"] } };
  const [, { title, detail }] = status({ ...CALM, counts: { UNDER_ATTACK: 200 }, notices }).reasons;
  assert.deepEqual([title, detail], ["200 alarms without a route", "No route covers a, b, c and 197 more, so no one is notified."]);
});

test("a silenced alarm is maintenance, and hides nothing else", () => {
  const silenced = { ...row("alarm"), verdict: "UNDER_ATTACK", silence: {} };
  for (const [more, icon, title] of [
    [{}, "calm", "1 in maintenance"],
    [{ counts: { UNDER_ATTACK: 3 } }, "alarm", "(2) under attack"],
    [{ behindMs: 300_000 }, "warning", "5 min behind"],
    [{ isComplete: false }, "lost", "site-attack"],
    [{ isLost: true }, "lost", "Not live: 1 in maintenance"],
  ]) {
    const found = status({ ...CALM, counts: { CLEAR: 8, UNDER_ATTACK: 1 }, rows: [silenced], ...more });
    assert.deepEqual([found.icon, found.title], [icon, title]);
  }
});

test("a standby is missed only if one is wanted, and there is a second instance", () => {
  const icon = (wanted, instances) => status({ ...CALM, cluster: { wanted_standbys: wanted, instances, tasks: [{ standbys: [] }] } }).icon;
  assert.deepEqual([icon(0, [{}, {}]), icon(1, [{}]), icon(1, [{}, { present: false }])], ["calm", "calm", "warning"]);
});
