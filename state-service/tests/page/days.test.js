import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass, requests } from "./browser.js";
import { days, midnights } from "../../page/days.js";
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
  ]) assert.equal(days(incidents, [0, 100, 200, 300], [[knownSinceMs, Infinity]], 250).map((day) => `${day.look} ${day.alarmMs}`).join(", "), expected);
});

test("days follow a change to summer time", () => {
  process.env.TZ = "Europe/Berlin";
  const bounds = midnights(3, Date.parse("2027-03-29T12:00Z"));
  assert.deepEqual(bounds.slice(1).map((ms, i) => (ms - bounds[i]) / 3_600_000), [24, 23, 24]);
});

const daysAgo = (n) => Date.now() - n * 86_400_000;
const outage = (n, more) => incident(daysAgo(n), daysAgo(n) + 60_000, more);

/** Shows the overview of one object for a minute. Returns its number of green days, and its text. */
async function show(state) {
  answers.set("GET /v1/objects", [200, { objects: [{ object_id: "a.example", verdict: "UP", version: 1, since_ms: 1, votes: [], ...state }] }]);
  const element = new Node();
  const changed = () => overview.render([], true);
  const overview = new Overview({ filter: { find: "" }, counts: {}, summary: { severities: { UP: "NORMAL", DOWN: "CRITICAL" } },
    incidents: { between: () => [] }, watch: { known: ["DOWN"] }, query: () => "", changed }, element);
  changed();
  await pass(60_000);
  const all = (node) => [node, ...node.childNodes.flatMap(all)];
  const shown = { green: all(element).filter((node) => node.attributes.class === "normal").length, text: element.textContent };
  overview.hide();
  return shown;
}

test("days that were not read are not green", async () => {
  for (const [answer, green, text] of [
    [[200, { incidents: [outage(3)] }], 29, /1 incident, 1 min/],
    [[200, { incidents: [outage(3)], next: "x" }], 3, /at least 1 incident/],
    [[503, { detail: "no archive" }], 0, /Cannot read the last days: no archive/],
  ]) {
    answers.set("GET /v1/incidents", answer);
    const shown = await show({});
    assert.equal(shown.green, green);
    assert.match(shown.text, text);
  }
});

test("a day is green only if the object had a verdict then", async () => {
  const other = outage(25, { object_id: "b.example" });
  // A history has the newest transition first, each with its age in days.
  for (const [why, history, incidents, green, reads] of [
    ["new", [["UP", 2]], [other], 3, 0],
    ["new, and silenced since", [["UP", 1], ["UP", 2]], [other], 3, 1],
    ["old", [["UP", 40], ["DOWN", 41]], [], 30, 0],
    ["old, with a recent outage", [["UP", 2], ["DOWN", 2], ["UP", 90]], [outage(2)], 29, 1],
    ["its incident was deleted from the archive", [["UP", 10], ["DOWN", 12], ["UP", 90]], [], 27, 1],
    ["its agents were away", [["UP", 2], ["UNDETERMINED", 8], ["UP", 90]], [], 25, 1],
    ["its agents are away", [["UNDETERMINED", 8], ["UP", 90]], [], 22, 1],
    ["an incident is older than its history", [["UP", 1], ["UP", 2]], [outage(9), other], 9, 1],
  ]) {
    const transitions = history.map(([verdict, age]) => ({ verdict, at_ms: daysAgo(age) }));
    answers.set("GET /v1/incidents", [200, { incidents }]);
    answers.set("GET /v1/objects/a.example/history", [200, { transitions }]);
    requests.length = 0;
    const shown = await show({ verdict: transitions[0].verdict, since_ms: transitions[0].at_ms, version: history.length });
    assert.deepEqual([shown.green, requests.filter(({ url }) => `${url}`.includes("/history")).length], [green, reads], why);
  }
});

test("the total says so if the archive lacks an incident", async () => {
  const transitions = [["UP", 1], ["DOWN", 2], ["UP", 10], ["DOWN", 12]].map(([verdict, age]) => ({ verdict, at_ms: daysAgo(age) }));
  answers.set("GET /v1/incidents", [200, { incidents: [outage(2)] }]);
  answers.set("GET /v1/objects/a.example/history", [200, { transitions }]);
  assert.match((await show({ version: 4, since_ms: transitions[0].at_ms })).text, /at least 1 incident/);
  answers.set("GET /v1/incidents", [200, { incidents: [outage(2), outage(12)] }]);
  assert.doesNotMatch((await show({ version: 4, since_ms: transitions[0].at_ms })).text, /at least/);
});

test("without its history, an object is green only since its last change", async () => {
  answers.set("GET /v1/incidents", [200, { incidents: [] }]);
  answers.set("GET /v1/objects/a.example/history", [503, { detail: "restoring" }]);
  const { green, text } = await show({ version: 5, since_ms: daysAgo(2) });
  assert.equal(green, 3);
  assert.match(text, /Cannot read the last days: restoring/);
});

test("an outdated alarm gets no card, because the list has all present ones", async () => {
  answers.set("GET /v1/incidents", [200, { incidents: [] }]);
  assert.match((await show({})).text, /a\.example/);
  assert.doesNotMatch((await show({ verdict: "DOWN" })).text, /a\.example/);
});
