import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass } from "./browser.js";
import { readRelated, relatedIncidents } from "../../page/elsewhere.js";
import { Installation, newAlarms } from "../../page/scenarios.js";
import { status } from "../../page/status.js";

const CALM = { severities: { UP: "NORMAL", SLOW: "WARNING", DOWN: "CRITICAL" }, counts: { UP: 9 }, rows: [], isComplete: true };
const other = (name, facts, error) => ({ name, url: `/${name}/`, facts: facts && { ...CALM, ...facts }, error });
const ALONE = { cluster: { instances: [{}, {}], tasks: [{ standbys: [] }] } };

test("the headline has the worst reason of all scenarios, and is not calm while one is unknown", () => {
  for (const [facts, headline, reasons] of [
    [{ others: [other("b", {})] }, "All is calm", 0],
    [{ others: [other("b")] }, "Reading…", 0],
    [{ othersError: "starting" }, "The list of scenarios cannot be read", 1],
    [{ agentsError: "starting" }, "The list of agents cannot be read", 1],
    [{ others: [other("b", { agentsError: "starting" })] }, "b · The list of agents cannot be read", 1],
    [{ ...ALONE, others: [other("b", {}, "no answer")] }, "b cannot be read", 2],
    [{ ...ALONE, others: [other("b", ALONE), other("c", ALONE)] }, "No standby", 1],
    [{ ...ALONE, others: [other("b", { counts: { SLOW: 2 } })] }, "b · 2 objects: slow", 2],
    [{ counts: { SLOW: 1 }, others: [other("b", { counts: { DOWN: 2 } })] }, "b · 2 objects: down", 2],
    [{ counts: { DOWN: 2 }, others: [other("b", { counts: { DOWN: 2 } })] }, "2 objects: down", 2],
    [{ others: [other("b", { counts: { DOWN: 2 } }, "no answer")] }, "b, last known · 2 objects: down", 2],
  ]) {
    const now = status({ ...CALM, ...facts });
    assert.deepEqual([now.headline, now.reasons.length], [headline, reasons]);
  }
});

test("another scenario without objects is named, but leaves the page calm", () => {
  for (const [facts, headline, unused] of [
    [{ counts: { UP: 0 } }, "All is calm", ["b"]],
    [{ counts: { UP: 0 }, routine: ["BANNED"] }, "All is calm", []],
    [{ counts: { UP: 0 }, agents: [{ agent_id: "oslo", silent: true }] }, "b · Agent oslo is silent", ["b"]],
    [{ counts: { UNDETERMINED: 3 } }, "b · Nobody reports", []],
  ]) {
    const now = status({ ...CALM, others: [other("b", facts)] });
    assert.deepEqual([now.headline, now.unused], [headline, unused]);
  }
});

test("new and more serious alarms of another scenario ring", () => {
  // A capital letter is a critical alarm.
  const facts = (ids, alarmCount = ids.length) => ({ alarmCount, rows: [...ids].map((id) => ({ id: id.toLowerCase(), severity: id < "a" ? "CRITICAL" : "WARNING" })) });
  for (const [before, now, expected] of [
    [facts("aB"), facts("Abc"), "ac"], [facts("a"), facts("b"), "b"], [facts("ab", 500), facts("bc", 499), ""], [facts("ab", 500), facts("ab", 501), "ab"],
  ]) assert.equal(newAlarms(before, now).map(({ id }) => id).join(""), expected);
});

test("a scenario that fails is named, also in the view of a site", async () => {
  answers.set("GET /v1/scenarios", [503, { detail: "starting" }]);
  const installation = new Installation({ changed() {} });
  await pass(0);
  assert.equal(installation.error, "starting");
  answers.set("GET /v1/scenarios", [200, { scenarios: [{ name: "a", url: "/a/", current: true }, { name: "b", url: "/b/", current: false }] }]);
  answers.set("GET /b/v1/summary", [503, { detail: "no Kafka" }]);
  await pass(5_000);
  assert.deepEqual([installation.error, installation.others[0].error], ["", "no Kafka"]);
  const down = (object_id) => ({ object_id, verdict: "DOWN", severity: "CRITICAL", votes: [], since_ms: Date.now() });
  answers.set("GET /v1/objects", [200, { objects: [down("shop.example"), down("shop.example/cart")] }]);
  const { textContent } = relatedIncidents(await readRelated(installation, "shop.example"));
  assert.match(textContent, /site▲down shop.example\/cart a · for 0 sNot known for b: no Kafka$/);
});
