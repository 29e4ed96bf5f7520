import assert from "node:assert/strict";
import test from "node:test";

import { amount, unit } from "../../page/show.js";
import { ORDERS, domain, lines, sumOfCurves, totals, trend } from "../../page/storm.js";

const ROWS = Array.from({ length: 30 }, (_, n) => ({
  id: `s${n}`, condition: "alarm", severity: "CRITICAL", kind: n < 20 ? "flood" : "slow", rate: n, since: 100 - n, acknowledgement: n < 3,
}));

test("a storm has totals", () => {
  assert.deepEqual(totals(ROWS), { objects: 30, taken: 3, since: 71, rate: 435, kinds: ["flood", "slow"] });
  assert.equal(totals([{ since: 1 }]).rate, null);
});

test("a closed group shows its first rows and the pinned ones", () => {
  const rows = [...ROWS, { id: "dark", condition: "silent", since: 0 }].sort(ORDERS.strength);
  const shown = (open) => lines(rows, {}, new Set(open), new Set(["s2"]));
  const text = shown().map((line) => (line.members ? `${line.name}+${line.more}:` : line.id)).join(" ");
  assert.equal(text, "slow+6: s29 s28 s27 s26 flood+15: s19 s18 s17 s16 s2 Agents silent+0: dark");
  assert.equal(shown([shown()[0].id]).length, shown().length + 6);
  assert.equal(lines(rows.slice(0, 20), {}, new Set(), new Set()).length, 20);
});

test("what needs a person comes first, then what more agents agree on, and a latency does not count", (t) => {
  t.after(() => (unit.text = "/s"));
  const down = { condition: "alarm", severity: "CRITICAL", since: 0 };
  const rows = [
    { ...down, id: "acknowledged", agreeing: 3, rate: 9, acknowledgement: {} },
    { ...down, id: "silenced", agreeing: 2, rate: 8, silence: {} },
    { ...down, id: "slow", agreeing: 2, rate: 10_000 },
    { ...down, id: "unanimous", agreeing: 3, rate: 60 },
    { ...down, id: "warning", agreeing: 3, severity: "WARNING" },
  ];
  const order = () => rows.toSorted(ORDERS.strength).map((row) => row.id).join(" ");
  assert.equal(order(), "slow unanimous warning acknowledged silenced");
  unit.text = "ms";
  assert.equal(order(), "unanimous slow warning acknowledged silenced");
});

test("names are grouped by what they share", () => {
  const names = ["a.b.example.com", "shop.example.co.uk", "192.0.2.7", "localhost"];
  assert.deepEqual(names.map(domain), ["example.com", "example.co.uk", "192.0.2.*", "localhost"]);
});

test("a trend ignores noise, and curves are summed from their ends", () => {
  assert.deepEqual([[1, 9], [10, 11, 10, 12], [10, 10, 20, 20], [20, 20, 10, 10]].map(trend), [0, 0, 1, -1]);
  assert.deepEqual(sumOfCurves([{ curve: [1, 2, 3] }, { curve: [10] }, {}]), [1, 2, 13]);
});

test("latencies have their unit, and are not added up", (t) => {
  assert.deepEqual([amount(1200), totals(ROWS).rate], ["1,200/s", 435]);
  t.after(() => (unit.text = "/s"));
  unit.text = "ms";
  assert.deepEqual([amount(8), totals(ROWS).rate], ["8 ms", 29]);
});
