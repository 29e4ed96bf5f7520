import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import test from "node:test";

import "./browser.js";
import { descriptionOf } from "../../page/description.js";
import { timeText } from "../../page/show.js";
import { labelled, observedMs, reportValues } from "../../page/values.js";

const AT_MS = 1_799_152_994_357;
const PAYMENTS = descriptionOf({
  report_schema: JSON.parse(readFileSync(new URL("../../../scenarios/payments/report.avsc", import.meta.url))),
  example: { object_path: "/provider", agent_path: "/origin/probe", time: { path: "/at", per_second: 1_000 } },
});
const text = (report, description = descriptionOf({})) => reportValues(report, description)?.textContent;

test("a nested report reads as labelled values, without the fields that identify it", () => {
  const report = { amount: 120.1, at: AT_MS, origin: { probe: "berlin", region: "eu" }, provider: "acme-bank", result: { Refused: { reason: "timeout" } } };
  assert.equal(text(report, PAYMENTS), "region eu, refused: timeout, amount 120.10");
  assert.equal(text({ ...report, result: { Refused: { code: 51 } } }, PAYMENTS), "region eu, result refused, amount 120.10, result code 51");
  assert.equal(observedMs(report, PAYMENTS), AT_MS);
});

test("each kind of value has a label", () => {
  for (const [report, expected] of [
    [{ requests_per_second: 11_537.25, attack_kind: "http-flood", detail: null }, "attack kind http-flood, requests 11,537.25/s"],
    [{ latency_ms: 217, port: 8080, share: 0.1 + 0.2, tiny: 0.00004 }, "latency 217 ms, port 8080, share 0.3, tiny 0.00004"],
    [{ isRoot: true, tags: ["a", "b"], none: [], empty: "" }, "is root yes, tags a, b"],
    [{ from: { host: "a" }, to: { host: "b" }, user: { name: "<b>" } }, "from host a, to host b, user name <b>"],
    [{ hops: [{ ip: "a", loss: 1 }, { ip: "b", loss: 2 }] }, "hops 1 ip a, hops 1 loss 1, hops 2 ip b, hops 2 loss 2"],
    [{ object_id: "shop", agent_id: "a", verdict: "UP", observed_at_ms: 1, sequence: 1 }, undefined],
    [null, undefined],
  ]) assert.equal(text(report), expected);
});

test("a time is shown as a time", () => {
  const field = (name, logicalType) => ({ name, type: ["null", { type: "long", logicalType }] });
  const description = descriptionOf({ report_schema: { fields: [field("sent", "timestamp-micros"), field("due", "date")] } });
  const shown = timeText(AT_MS, "second");
  assert.equal(text({ sent: AT_MS * 1_000, due: 1 }, description), `sent ${shown}, due 1970-01-02`);
  assert.equal(text({ began_at_ms: AT_MS }), `began at ${shown}`);
});

test("the number of values is bounded", () => {
  const many = [...Array(100).keys()];
  assert.match(text({ many }), /^many 0, .* 9 and 90 more$/);
  assert.match(text(Object.fromEntries(many.map((n) => [`f${n}`, n]))), /f39 39 and 60 more$/);
});

test("only a declared field with a web address is a link", () => {
  const description = descriptionOf({ link_fields: ["console"] });
  const url = "https://console.example/?id=7";
  assert.equal(labelled("console", url, description).content.attributes.href, url);
  assert.equal(labelled("attack", url, description).content, url);
  assert.equal(labelled("console", "javascript:alert(1)", description).content, "javascript:alert(1)");
});
