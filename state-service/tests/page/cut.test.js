import assert from "node:assert/strict";
import test from "node:test";

import "./browser.js";
import { cutId, shortened } from "../../page/cut.js";

test("a long id keeps its end, and no character is split", () => {
  const parts = (id) => cutId(id).childNodes.map((part) => part.textContent);
  assert.deepEqual(parts("shop.example"), ["shop.example"]);
  assert.deepEqual(parts("orders.frankfurt.shard-01"), ["orders.frankf", "urt.shard-01"]);
  assert.deepEqual(parts("e\u0301".repeat(20)), ["e\u0301".repeat(8), "e\u0301".repeat(12)]);
  assert.equal(shortened("orders.frankfurt.shard-01", 16), "ord…urt.shard-01");
});
