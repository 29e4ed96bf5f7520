import assert from "node:assert/strict";
import test from "node:test";

import { answers } from "./browser.js";
import { countCovered, totalCovered } from "../../page/coverage.js";
import { movedEnd, silenceRequest, writeEach } from "../../page/maintenance.js";
import { SilencesView, isFromPattern, mentions, merge } from "../../page/silences.js";

const [A, B] = [{ name: "a", url: "", current: true }, { name: "b", url: "/b/" }];
const silence = (more) => ({ id: "1", objects: ["*.example"], operator: "ann", starts_at_ms: 1, expires_at_ms: Date.now() + 60_000, ...more });
const listed = (scenario, silences, objects = [], next) => ({ scenario, value: { silences: { silences, objects, next }, overrides: { objects } } });

test("the form's fields become a request, or an error", () => {
  process.env.TZ = "Europe/Berlin";
  const request = (more) => silenceRequest({ objects: "a", start: "2027-01-31T22:00", end: "2027-02-01T02:00", note: " ", ...more }, Date.parse("2027-01-31T12:00Z"));
  assert.deepEqual(request().body, { objects: ["a"], starts_at: "2027-01-31T21:00:00.000Z", ends_at: "2027-02-01T01:00:00.000Z", note: null });
  for (const start of ["", "2027-01-31T12:00"]) assert.equal(request({ start }).body.starts_at, undefined);
  assert.deepEqual(request({ objects: "a.x, b.x c.x\r\n\n{d,e}.x\n My shop \na.x" }).body.objects, ["a.x", "b.x", "c.x", "{d,e}.x", "My shop"]);
  for (const [fields, error] of [
    [{ objects: " ,\n" }, /at least one/], [{ objects: [...Array(201).keys()].join() }, /at most 200/],
    [{ end: "" }, /future/], [{ end: "2027-01-31T02:00" }, /future/], [{ end: "2027-01-31T22:00" }, /after the start/],
  ]) assert.match(request(fields).error, error);
});

test("a write names the scenarios that have not applied it", async () => {
  answers.set("PUT /v1/silences/1", [200, {}]);
  for (const [answer, expected] of [
    [[200, {}], ""],
    [[202, {}], "Not confirmed in b: stored, but not applied within 10 s.\nApplied only in a."],
    [[503, { detail: "starting" }], "Failed in b: starting.\nApplied only in a."],
  ]) {
    answers.set("PUT /b/v1/silences/1", answer);
    assert.equal(await writeEach([A, B], "v1/silences/1", {}, "ann"), expected);
  }
});

test("the headline counts a silence of several scenarios once", () => {
  for (const [results, expected] of [
    [[listed(A, [])], []],
    [[listed(A, [silence()]), listed(B, [silence({ starts_at_ms: 2 })])], ["1 silence"]],
    [[listed(A, [silence()]), listed(B, [silence({ objects: ["other"] })])], ["2 silences"]],
    [[listed(A, [silence({ starts_at_ms: Date.now() + 1 })])], ["1 planned silence"]],
    [[listed(A, [], [{}, {}], "next")], ["over 2 silences", "2 overrides"]],
    [[{ scenario: A, error: "starting" }], ["Silences cannot be read"]],
  ]) assert.deepEqual(mentions(merge(results)), expected);
});

test("the list says where a silence is missing", () => {
  const value = merge([listed(A, [silence({ incomplete: true, note: "<b>" })]), { scenario: B, error: "starting" }]);
  const [view] = new SilencesView({ query: () => "", installation: { all: [A, B] }, silences: { value, refresh() {} } }).elements;
  assert.match(view.textContent, /Cannot read those of b: starting.*ann: <b>.*only in a.*Send again/);
});

test("an object's own silence is told from that of a pattern", () => {
  for (const [own, expected] of [[silence(), true], [silence({ expires_at_ms: 5 }), false], [null, false]]) {
    assert.equal(isFromPattern(own, [silence()]), expected);
  }
});

test("the end follows the start", () => {
  assert.equal(movedEnd(3_600_000, "2027-01-31T23:30"), "2027-02-01T00:30");
  assert.equal(movedEnd(NaN, "2027-01-31T10:00"), "2027-01-31T12:00");
  assert.equal(movedEnd(3_600_000, ""), null);
});

test("the form counts the objects of a pattern in all scenarios", async () => {
  const page = (ids, next) => [200, { objects: [...ids].map((id) => ({ object_id: id })), next }];
  for (const [a, b, expected] of [
    [page("xy"), page("yz"), "3 objects"],
    [page("xy", "y"), page(""), "at least 2 objects"],
    [page(""), page(""), "no object yet"],
    [page("x"), [503, { detail: "starting" }], "not counted: starting"],
  ]) {
    answers.set("GET /v1/objects", a).set("GET /b/v1/objects", b);
    assert.equal((await countCovered("*", [A, B])).text, expected);
  }
});

test("an object that several patterns cover counts once", () => {
  const line = (ids, isComplete = true) => ({ ids: [...ids], isComplete });
  for (const [lines, expected] of [
    [[line("xy"), line("yz")], "3 objects"], [[line("")], "0 objects"], [[line("xy", false), line("y")], "at least 2 objects"],
    [[line("x"), {}], "at least 1 object"], [[{}], ""], [[], ""],
  ]) assert.equal(totalCovered(lines), expected);
});
