import assert from "node:assert/strict";
import test from "node:test";

import { hostOf, searchFilter } from "../../page/search.js";

test("wildcards and networks are patterns, and all else is a part of a name", () => {
  for (const text of ["*.acme.example", "shop*", "site0?.example", "{api,myapi}.example", "web-[1-3]", "192.0.2.0/24", "2001:DB8::/32"]) assert.deepEqual(searchFilter(text), { match: text });
  for (const text of ["acme", "192.0.2.", "shop.example/24", "db:80/1", "/health", "/up?~3c06", "[2001:db8::1]"]) assert.deepEqual(searchFilter(text), { search: text });
  assert.deepEqual(searchFilter(""), {});
  assert.deepEqual(searchFilter("", "team:shop"), { field: "team:shop" });
});

test("the host of an id has no scheme, port or path", () => {
  for (const [id, host] of [
    ["shop.example", "shop.example"], ["https://shop.example:8443/health", "shop.example"], ["[2001:db8::1]:81", "[2001:db8::1]"],
    ["2001:db8::/64", null], ["*.example", null], ["<img src=x>", null],
  ]) assert.equal(hostOf(id), host, id);
});
