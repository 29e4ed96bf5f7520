// Makes one thing of many alarms: their totals, their order and their groups. This module is pure.

import { tiedFindings } from "./findings.js";
import { looks, unit } from "./show.js";

/** A list with more rows than this has groups. */
const MOST_UNGROUPED = 20;
/** Number of rows that a closed group shows. */
const FIRST_ROWS = 4;
/** Trouble that is not an alarm has its own groups, in this order. */
const CONDITIONS = { silent: "Agents silent", tied: "Agents tied", overruled: "Overridden against the agents" };

/** Alarms by severity, then the trouble that an alarm has left behind, then all others. */
function rank({ condition, severity }) {
  const place = Object.keys(CONDITIONS).indexOf(condition);
  return place < 0 ? looks(severity).rank * 10 : 11 + place;
}
/** Is the object in trouble, and has no operator acknowledged or silenced it? @param {{condition?: string, acknowledgement?: object, silence?: object}} row */
const needsPerson = ({ condition, acknowledgement, silence }) => Boolean(condition && !acknowledgement && !silence);
/**
 * A higher rate is a stronger attack, and a number that agents vote with is the problem itself. But the latency of a failed
 * probe only says how long its monitor waited.
 */
const strength = (row) => (unit.isRate() || !row.agreeing ? row.rate ?? row.peak ?? 0 : 0);
const agreement = (row) => row.agreeing ?? 0;
const newest = (a, b) => b.since - a.since || (a.id < b.id ? -1 : 1);

/** The orders of the list. In each, the most serious rows come first; by strength, only after all that still need a person. */
export const ORDERS = {
  strength: (a, b) => needsPerson(b) - needsPerson(a) || rank(a) - rank(b) || strength(b) - strength(a) || agreement(b) - agreement(a) || newest(a, b),
  time: (a, b) => rank(a) - rank(b) || newest(a, b),
};

/** What a name shares with its neighbours: `example.co.uk` of a host name, `192.0.2.*` of an address. */
export function domain(id) {
  const network = /^(\d+\.\d+\.\d+)\.\d+(\/\d+)?$/.exec(id);
  if (network) return `${network[1]}.*`;
  return /[^.]+\.((ac|co|com|edu|gov|net|org)\.[a-z]{2}|[^.]+)$/.exec(id)?.[0] ?? id;
}

/** How many rows there are and are taken, when the first began, the sum of their rates (or the highest of other
 * measurements), and their kinds by number. */
export function totals(rows) {
  const kinds = new Map();
  const sum = { objects: rows.length, taken: 0, since: Infinity, rate: null };
  for (const { acknowledgement, since, rate, kind, incident } of rows) {
    if (acknowledgement) sum.taken += 1;
    if (rate != null) sum.rate = unit.isRate() ? sum.rate + rate : Math.max(sum.rate, rate);
    const tied = tiedFindings(incident);
    for (const one of tied.length ? tied : [kind]) if (one) kinds.set(one, (kinds.get(one) ?? 0) + 1);
    sum.since = Math.min(sum.since, since);
  }
  return { ...sum, kinds: [...kinds].sort((a, b) => b[1] - a[1]).map(([kind]) => kind) };
}

/** Is a curve of rates rising (1), falling (-1) or neither (0)? Compares its last rates with those before them. */
export function trend(curve = []) {
  const half = Math.min(10, Math.floor(curve.length / 2));
  if (half < 2) return 0;
  const sum = (rates) => rates.reduce((all, rate) => all + rate, 0);
  const [before, now] = [sum(curve.slice(-2 * half, -half)), sum(curve.slice(-half))];
  return now > before * 1.2 ? 1 : now < before / 1.2 ? -1 : 0;
}

/** The sum of the curves of rows. All curves end now. */
export function sumOfCurves(rows) {
  const sums = [];
  for (const { curve = [] } of rows) curve.forEach((rate, i) => (sums[curve.length - 1 - i] = (sums[curve.length - 1 - i] ?? 0) + rate));
  return sums.reverse();
}

function groupName(row, by) {
  if (row.condition !== "alarm") return CONDITIONS[row.condition] ?? "No verdict";
  return by === "domain" ? domain(row.id) : row.kind ?? "Kind not reported";
}

/**
 * The lines of the list: the sorted `rows`, with a line before each group. `group` is `kind`, `domain` or `none`. A group
 * shows only its first rows and the `pinned` ones, unless its id is in `open`.
 */
export function lines(rows, { group, sort }, open, pinned) {
  if (group === "none" || (!group && rows.length <= MOST_UNGROUPED)) return rows;
  const groups = new Map();
  for (const row of rows) {
    const name = groupName(row, group);
    // The control character makes the id differ from those of objects.
    const id = `\u0001${rank(row)} ${name}`;
    if (!groups.has(id)) groups.set(id, { id, name, members: [] });
    groups.get(id).members.push(row);
  }
  const heads = [...groups.values()].map((head) => {
    // A group is sorted like its first row, but with the sum of the rates.
    const { condition, severity, acknowledgement, silence, agreeing } = head.members[0];
    return { ...head, ...totals(head.members), condition, severity, acknowledgement, silence, agreeing, isOpen: open.has(head.id) };
  });
  return heads.sort(ORDERS[sort] ?? ORDERS.strength).flatMap((head) => {
    const shown = head.members.filter((row, place) => head.isOpen || place < FIRST_ROWS || pinned.has(row.id));
    return [{ ...head, more: head.objects - shown.length }, ...shown];
  });
}
