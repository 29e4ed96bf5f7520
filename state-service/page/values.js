// Shows the fields of any report or state as labelled values: "region eu, refused: timeout, amount 120.10".

import { described } from "./description.js";
import { h, number, time } from "./show.js";

/**
 * @import {Description} from "./description.js"
 * @typedef {object} Leaf a value without fields of its own
 * @property {string[]} path the names of its field and of those around it
 * @property {unknown} value
 * @property {string} [branch] the branch of a union, if this is its only value
 */

/** The page shows these fields of a report elsewhere. */
const USUAL_PATHS = ["/object_id", "/agent_id", "/verdict", "/observed_at_ms", "/sequence"];
const MAX_VALUES = 40;
const MAX_ITEMS = 10;
/** These names say nothing without that of the record around them. */
const VAGUE_NAME = /^(id|name|type|value|code|\d+)$/;
const TIME_NAME = /(^|_)(at|since|until)_ms$/;
/** Milliseconds in a unit of each of Avro's timestamps. @type {Record<string, number>} */
const TIMESTAMP_MS = { millis: 1, micros: 1e-3, nanos: 1e-6 };
/** The units that the end of a name states. @type {[string, string][]} */
const UNITS = [["_per_second", "/s"], ["_ms", " ms"]];

/** @param {unknown} value @returns {value is Record<string, unknown>} */
const isNested = (value) => typeof value === "object" && value !== null;

/** `lostAmount` and `lost_amount` are "lost amount". @param {string} name */
export const labelOf = (name) => name.replace(/(?<=[a-z])(?=[A-Z])|_/g, " ").toLowerCase();

/** The time in a field, in ms since 1970; null if it is no time. @param {string} name @param {number} value @param {Description} description */
function timeMs(name, value, { fields }) {
  const [, unit] = /^timestamp-(\w+)$/.exec(fields.get(name)?.logicalType ?? "") ?? [];
  if (unit in TIMESTAMP_MS) return value * TIMESTAMP_MS[unit];
  return TIME_NAME.test(name) ? value : null;
}

/** A decimal keeps its scale, and a sum loses its rounding error. @param {number} value @param {number} [scale] */
function numberText(value, scale) {
  const isRounded = !scale && !Number.isInteger(value);
  const digits = isRounded ? { maximumSignificantDigits: 7, roundingPriority: "morePrecision", maximumFractionDigits: 2 } : { minimumFractionDigits: Math.min(scale ?? 0, 20) };
  // Ports and years have four digits, and no separator.
  return value.toLocaleString("en", { ...digits, useGrouping: Math.abs(value) >= 10_000 });
}

/**
 * Only a field that the scenario declares as a link is one, and only if it has a web address.
 * @param {string} name @param {unknown} value @param {Description} [description] @returns {value is string}
 */
export const isLink = (name, value, { links } = described) => links.includes(name) && typeof value === "string" && /^https?:\/\/\S+$/.test(value);

/**
 * The label and the content of a field. The unit in its name moves to the value.
 * @param {string} name @param {unknown} value @param {Description} [description] @returns {{label: string, content: string | Node}}
 */
export function labelled(name, value, description = described) {
  if (isLink(name, value, description)) return { label: labelOf(name), content: h("a", { href: value, target: "_blank", rel: "noopener noreferrer" }, value) };
  if (typeof value !== "number") return { label: labelOf(name), content: typeof value === "boolean" ? (value ? "yes" : "no") : valuesOf(value).join(", ") };
  const atMs = timeMs(name, value, description);
  if (atMs !== null) return { label: labelOf(name.replace(/_ms$/, "")), content: time(atMs, "second") };
  const { logicalType, scale } = description.fields.get(name) ?? {};
  if (logicalType === "date" && Math.abs(value) < 1e6) return { label: labelOf(name), content: new Date(value * 86_400_000).toISOString().slice(0, 10) };
  const [suffix, unit] = UNITS.find(([end]) => name.endsWith(end)) ?? ["", ""];
  return { label: labelOf(name.slice(0, name.length - suffix.length)), content: numberText(value, scale) + unit };
}

/** The values of a field. A text with a JSON array of texts has several. @param {unknown} value @returns {string[]} */
export function valuesOf(value) {
  const text = String(value);
  try {
    const list = text.startsWith('["') && JSON.parse(text);
    if (list && list.every((/** @type {unknown} */ one) => typeof one === "string")) return list;
  } catch {
    // Any other text is one value.
  }
  return [text];
}

/** A list of plain values is one text. @param {unknown[]} items */
const listText = (items) => items.slice(0, MAX_ITEMS).join(", ") + (items.length > MAX_ITEMS ? ` and ${number(items.length - MAX_ITEMS)} more` : "");

/** The values within a value, in the order of the schema. @param {unknown} value @param {string[]} path @param {Description} description @returns {Leaf[]} */
function leaves(value, path, description) {
  if (value == null || value === "") return [];
  if (!isNested(value)) return [{ path, value }];
  if (Array.isArray(value)) {
    if (!value.some(isNested)) return leaves(listText(value), path, description);
    return value.flatMap((item, i) => leaves(item, [...path, String(i + 1)], description));
  }
  const names = Object.keys(value);
  if (path.length && names.length === 1 && description.typeNames.has(names[0])) return branchLeaves(names[0], value[names[0]], path, description);
  const order = [...description.fields.keys()];
  return names.sort((a, b) => order.indexOf(a) - order.indexOf(b)).flatMap((name) => leaves(value[name], [...path, name], description));
}

/** A branch with one text reads "refused: timeout". Any other is named before its values. @type {(branch: string, ...rest: Parameters<typeof leaves>) => Leaf[]} */
function branchLeaves(branch, value, path, description) {
  const inner = leaves(value, path, description);
  return inner.length === 1 && typeof inner[0].value === "string" ? [{ ...inner[0], branch }] : [{ path, value: labelOf(branch) }, ...inner];
}

/** @param {Leaf} leaf @param {Leaf[]} all @param {Description} description */
function drawLeaf({ path, value, branch }, all, description) {
  const name = path[path.length - 1];
  const { label, content } = labelled(name, value, description);
  const isUnclear = VAGUE_NAME.test(name) || all.filter((other) => other.path.at(-1) === name).length > 1;
  const outer = isUnclear ? path.slice(0, -1).map(labelOf) : [];
  return [h("span", { class: "quiet" }, branch ? `${labelOf(branch)}:` : [...outer, label].join(" ")), " ", h("bdi", {}, content)];
}

/**
 * What a report says besides its object, agent, vote and time; null if it says nothing else. Texts come first, because they
 * usually name the problem.
 * @param {?object} report @param {Description} [description]
 */
export function reportValues(report, description = described) {
  const { object_path, agent_path, time: timeField } = description.example ?? {};
  const shownElsewhere = [...USUAL_PATHS, object_path, agent_path, timeField?.path];
  const all = leaves(report, [], description).filter(({ path }) => !shownElsewhere.includes(`/${path.join("/")}`));
  if (!all.length) return null;
  /** @param {Leaf} leaf */
  const rank = ({ value, path }) => (typeof value === "number" && !path.some((name) => /^\d+$/.test(name)) ? 1 : 0);
  const shown = all.sort((a, b) => rank(a) - rank(b)).slice(0, MAX_VALUES);
  return h("span", { translate: "no" }, shown.map((leaf, i) => [i > 0 && ", ", drawLeaf(leaf, shown, description)]),
    all.length > MAX_VALUES && ` and ${number(all.length - MAX_VALUES)} more`);
}

/** When the agent has observed what a report says, in ms since 1970. @param {any} report @param {Description} [description] @returns {number | undefined} */
export function observedMs(report, { example } = described) {
  const { path, per_second } = example?.time ?? { path: "/observed_at_ms", per_second: 1_000 };
  const value = path.split("/").slice(1).reduce((outer, name) => outer?.[name], report);
  return typeof value === "number" ? (value * 1_000) / per_second : undefined;
}
