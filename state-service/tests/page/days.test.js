import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass } from "./browser.js";
import { days, firstVerdictMs, midnights } from "../../page/days.js";
import { Overview } from "../../page/overview.js";

const incident = (began_ms, ended_ms, more) =>
  ({ id: `${began_ms}`, object_id: "a.example", severity: "CRITICAL", phase: "OVER", pauses: [], began_ms, ended_ms, ...more });

test("a day has its worst incident, and its share of the alarms", () => {
  for (const [incidents, knownSinceMs, expected] of [
    [[], 150, "blank 0, normal 0, normal 0"],
    [[incident(90, 120)], 0, "critical 10, critical 20, normal 0"],
    [[incident(90, 100)], Infinity, "critical 10, blank 0, blank 0"],
    [[incident(10, 20), incident(90, 120, { severity: "WARNING" })], 0, "critical 20, warning 20, normal 0"],
    [[incident(10, 50, { pauses: [{ from_ms: 20, until_ms: 45 }] })], 0, "critical 15, normal 0, normal 0"],
    [[incident(190, null, { phase: "ALARM" })], 0, "normal 0, critical 10, critical 50"],
  ]) assert.equal(days(incidents, [0, 100, 200, 300], knownSinceMs, 250).map((day) => `${day.look} ${day.alarmMs}`).join(", "), expected);
});

test("days follow a change to summer time", () => {
  process.env.TZ = "Europe/Berlin";
  const bounds = midnights(3, Date.parse("2027-03-29T12:00Z"));
  assert.deepEqual(bounds.slice(1).map((ms, i) => (ms - bounds[i]) / 3_600_000), [24, 23, 24]);
});

test("only an unchanged state says when its object appeared", () => {
  for (const [version, previous_verdict, expected] of [[1, null, 7], [2, "UNDETERMINED", 7], [2, "UP", 0], [5, "UNDETERMINED", 0]]) {
    assert.equal(firstVerdictMs({ version, previous_verdict, since_ms: 7 }), expected);
  }
});

test("days that were not read are not green", async () => {
  const old = incident(Date.now() - 3 * 86_400_000, Date.now() - 3 * 86_400_000 + 60_000);
  answers.set("GET /v1/objects", [200, { objects: [{ object_id: "a.example", verdict: "UP", severity: "NORMAL", version: 1, since_ms: 1 }] }]);
  const all = (node) => [node, ...node.childNodes.flatMap(all)];
  for (const [answer, green, text] of [
    [[200, { incidents: [old] }], 29, /1 incident, 1 min/],
    [[200, { incidents: [old], next: "x" }], 3, /at least 1 incident/],
    [[503, { detail: "no archive" }], 0, /Cannot read the last days: no archive/],
  ]) {
    answers.set("GET /v1/incidents", answer);
    const element = new Node();
    const changed = () => overview.render([], true);
    const overview = new Overview({ filter: { find: "" }, counts: {}, incidents: { between: () => [] }, query: () => "", changed }, element);
    changed();
    await pass(0);
    assert.equal(all(element).filter((node) => node.attributes.class === "normal").length, green);
    assert.match(element.textContent, text);
    overview.hide();
  }
});
