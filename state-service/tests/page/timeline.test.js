import assert from "node:assert/strict";
import test from "node:test";

import { answers, pass, requests } from "./browser.js";
import { Incidents, endMs } from "../../page/incidents.js";
import { report, span } from "../../page/night.js";
import { layout, parts } from "../../page/timeline.js";

const incident = (more) => ({
  id: "1", object_id: "shop", verdict: "UNDER_ATTACK", phase: "OVER", began_ms: 100, ended_ms: 900, pauses: [], peak: { rate: 5 }, ...more,
});

test("a line has the first reports, the alarm, its pauses and the absence of the agents", () => {
  const pauses = [{ from_ms: 200, until_ms: 300 }];
  const open = incident({ first_report: { at_ms: 50 }, pauses, phase: "AGENTS_SILENT", phase_since_ms: 400, ended_ms: null });
  assert.equal(parts(open, 500).join(" "), "pause,50,500 alarm,100,200 alarm,300,400 unsure,400,500");
});

test("an object has one lane, and its peak counts only during its alarms", () => {
  const incidents = [
    incident({ ended_ms: 200, taken: { at_ms: 150 } }), incident({ id: "2", began_ms: 600 }), incident({ id: "3", object_id: "blog", began_ms: 150 }),
  ];
  const { paths, peaks } = layout(incidents, 0, 1_000, 1_000);
  assert.deepEqual([paths.alarm, paths.taken], ["M100 0h100m400 0h300M150 1h750", "M150 0h.01"]);
  assert.deepEqual([50, 120, 180, 400, 950].map((x) => peaks[x]), [0, 5, 10, 5, 0]);
});

test("the picture of 1,000 objects with 20 pauses each has less than 300 KB", () => {
  const pauses = Array.from({ length: 20 }, (_, n) => ({ from_ms: 120 + 36 * n, until_ms: 138 + 36 * n }));
  const incidents = Array.from({ length: 1_000 }, (_, n) => incident({ id: `${n}`, object_id: `${n}`, pauses, taken: { at_ms: 500 } }));
  const { length } = Object.values(layout(incidents, 0, 1_000, 1_000).paths).join("");
  assert.ok(length < 300_000, `${length} bytes`);
});

test("the archive is read once, and an incident ends without a transition", async () => {
  const began_ms = Date.now() - 1_000;
  answers.set("GET /v1/incidents", [200, { incidents: [incident({ phase: "ALARM", began_ms, ended_ms: null })] }]);
  const incidents = new Incidents(() => {});
  for (let hour = 0; hour < 3; hour++) {
    await incidents.need(Date.now() - 43_200_000);
    await pass(3_600_000);
  }
  assert.equal(requests.length, 1);
  incidents.update(new Map([["shop", { peak_rate: 7 }]]), Date.now());
  const [one] = incidents.between(0, null);
  assert.deepEqual([one.peak.rate, endMs(one)], [7, null]);
  incidents.update(new Map(), Date.now());
  assert.equal(endMs(one), Date.now());
});

test("without the archive, the incidents of the watch remain", async () => {
  answers.set("GET /v1/incidents", [503, { detail: "no archive" }]);
  const incidents = new Incidents(() => {});
  incidents.take("shop", incident());
  await incidents.need(0);
  await incidents.need(0);
  assert.deepEqual([incidents.error, incidents.between(0, null).length, requests.length], ["no archive", 1, 1]);
});

test("a wrong time span in the address means the last 12 hours", () => {
  for (const filter of [{ span: "constructor" }, { from: "9", until: "1" }, { from: "1", until: "1e99" }]) assert.equal(span(filter, 0).name, "12h");
  assert.deepEqual(span({ from: "1", until: "9" }, 0), { from: 1, until: 9 });
});

test("the report has one line for each incident", () => {
  const one = incident({ began_ms: 0, ended_ms: 500_000, peak: { rate: 11_537, kind: "http\nflood" }, pause_count: 2, taken: { operator: "ann", at_ms: 95_000 } });
  assert.equal(report([one], 0, 3_600_000), `\
1970-01-01 00:00:00 to 1970-01-01 01:00:00 UTC: 1 incident on 1 object, all ended, the longest 8 min, 1 acknowledged, half of them within 1 min

- shop: under attack from 1970-01-01 00:00:00, for 8 min, peak 11,537/s http flood, 2 pauses, acknowledged by ann after 1 min
`);
});

test("in a storm, the strongest third of the alarms is darker", () => {
  const lines = (n, rate) => {
    const incidents = Array.from({ length: n }, (_, i) => incident({ id: `${i}`, object_id: `${i}`, peak: { rate: rate(i) } }));
    const { alarm, strong } = layout(incidents, 0, 1_000, 1_000).paths;
    return [alarm, strong].map((path) => path.split("M").length - 1);
  };
  assert.deepEqual([lines(30, (i) => i), lines(30, () => 5), lines(6, (i) => i)], [[20, 10], [30, 0], [6, 0]]);
});
