import assert from "node:assert/strict";
import test from "node:test";

import "./browser.js";
import { choices, columnsOf, hasField } from "../../page/fields.js";

const fields = { lost: 2.5, zone: "eu", team: "shop:web", paid: true };

test("fields take the places of empty columns, texts first", () => {
  for (const [row, expected] of [
    [{ rate: 5, kind: "flood" }, []], [{ peak: 0 }, ["paid"]], [{ kind: "shell" }, ["paid", "team"]], [{}, ["paid", "team", "zone"]],
  ]) assert.deepEqual(columnsOf([{ ...row, fields }, {}]).fields, expected);
});

test("a filter needs the exact value", () => {
  const filters = [null, "team:shop:web", "lost:2.5", "paid:true", "team:shop", "other:eu"];
  assert.deepEqual(filters.map((filter) => hasField({ fields }, filter)), [true, true, true, true, false, false]);
  assert.equal(hasField({ fields: null }, "zone:eu"), false);
});

test("the filter offers a bounded number of values, and always the chosen one", () => {
  const rows = [...Array(200).keys()].map((n) => ({ fields: { team: `t${n}`, lost: n } }));
  const [{ name, values }, ...others] = choices(rows, "team:gone:long");
  assert.deepEqual([name, values.length, values[0], others], ["team", 50, "gone:long", []]);
});
