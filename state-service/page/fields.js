// The scenario's own fields of a state: as columns of the list, as its filter, and as facts in a panel.

import { described } from "./description.js";
import { h, isCause } from "./show.js";
import { isLink, labelOf, labelled, valuesOf } from "./values.js";

/**
 * @typedef {Record<string, string | number | boolean>} Fields
 * @typedef {{fields?: ?Fields, kind?: ?string, rate?: ?number, peak?: ?number}} Row
 * @typedef {{hasRates: boolean, hasKinds: boolean, fields: string[]}} Columns
 */

/** The filter offers at most this many values of a field. */
const MAX_CHOICES = 50;

/** Texts such as a team come before numbers. @param {Row[]} rows */
function fieldNames(rows) {
  /** @type {Map<string, number>} */
  const ranks = new Map();
  for (const { fields } of rows) for (const name in fields) ranks.set(name, Number(typeof fields[name] === "number"));
  return [...ranks].sort((a, b) => a[1] - b[1] || a[0].localeCompare(b[0])).map(([name]) => name);
}

/** The columns for these rows. Fields take the places of the rate, its trend and the kind, where no row has those. @param {Row[]} rows @returns {Columns} */
export function columnsOf(rows) {
  const hasRates = !rows.some((row) => isCause(row.kind)) && rows.some((row) => (row.rate ?? row.peak) != null);
  const hasKinds = rows.some((row) => row.kind);
  const free = (hasRates ? 0 : 2) + (hasKinds ? 0 : 1);
  return { hasRates, hasKinds, fields: fieldNames(rows).filter((name) => !described.links.includes(name)).slice(0, free) };
}

/** The heads of the fields' columns. @param {Columns} columns @param {Row[]} rows */
export const fieldHeads = (columns, rows) => columns.fields.map((name) =>
  h("th", { class: "field", scope: "col" }, labelled(name, rows.find((row) => row.fields?.[name] != null)?.fields?.[name]).label));

/** The cells of the fields' columns. @param {Columns} columns @param {?Fields} [fields] */
export const fieldCells = (columns, fields) => columns.fields.map((name) =>
  h("td", { class: "field", translate: "no", title: fields?.[name]?.toString() }, fields?.[name] != null && h("bdi", {}, labelled(name, fields[name]).content)));

/** The same values with their labels, for a row on a phone. @param {Columns} columns @param {?Fields} [fields] */
export const fieldPhrases = (columns, fields) => columns.fields.flatMap((name) => {
  if (fields?.[name] == null) return [];
  const { label, content } = labelled(name, fields[name]);
  return [h("bdi", { translate: "no" }, label, " ", content)];
});

/** Does a row pass a filter such as `team:shop`, as in the API? @param {Row} row @param {?string} filter */
export const hasField = ({ fields }, filter) => !filter || Object.entries(fields ?? {})
  .some(([name, value]) => [value, ...valuesOf(value)].some((one) => `${name}:${one}` === filter));

/** The texts and booleans by which the rows can be filtered, by field. The `chosen` filter is always among them. @param {Row[]} rows @param {?string} chosen */
export function choices(rows, chosen) {
  /** @type {Map<string, Set<string>>} */
  const found = new Map();
  /** @param {string} name @param {string} value */
  const add = (name, value) => {
    const values = found.get(name) ?? new Set();
    if (values.size < MAX_CHOICES) found.set(name, values.add(value));
  };
  if (chosen) add(chosen.split(":")[0], chosen.slice(chosen.indexOf(":") + 1));
  for (const { fields } of rows) for (const name in fields) if (typeof fields[name] !== "number" && !isLink(name, fields[name])) for (const value of valuesOf(fields[name])) add(name, value);
  return [...found].map(([name, values]) => ({ name, values: [...values].sort() })).sort((a, b) => a.name.localeCompare(b.name));
}

/** The menu that filters the list; null if there is nothing to choose. @param {Row[]} rows @param {?string} chosen @param {(filter: string) => void} choose */
export function fieldFilter(rows, chosen, choose) {
  const options = choices(rows, chosen).flatMap(({ name, values }) => values.map((value) => h("option", { value: `${name}:${value}` }, `${labelOf(name)}: ${value}`)));
  /** @param {{target: HTMLSelectElement}} event */
  const onchange = ({ target }) => choose(target.value);
  return options.length ? h("select", { id: "field", "aria-label": "Filter by a field", onchange }, h("option", { value: "" }, chosen ? "No filter" : "Filter by field"), options) : null;
}

/** Fields as terms and descriptions. With `href`, a value links to the list of the objects that have it. @param {?Fields} [fields] @param {(filter: string) => string} [href] */
export const fieldFacts = (fields, href) => fieldNames([{ fields }]).map((name) => {
  const value = fields?.[name];
  const { label, content } = labelled(name, value);
  const shown = h("bdi", { translate: "no" }, content);
  return [h("dt", { class: "own" }, h("bdi", {}, label)),
    h("dd", {}, href && typeof value === "string" && !isLink(name, value) ? h("a", { href: href(`${name}:${value}`), title: "List the objects with this value" }, shown) : shown)];
});
