// Shows the votes about an object at a glance: one chip for each agent, in the colour and shape of its vote.

import { count, h, idText, looks, number, shade, words } from "./show.js";

/**
 * @typedef {{agent_id: string, verdict: string}} Vote
 * @typedef {Record<string, ?string>} Severities
 * @typedef {{label: string, verdict: string, severity: ?string}} Chip the vote of one agent, or the equal votes of many
 */

/** With more votes than this, equal votes share a chip. There are never more chips. */
const MAX_CHIPS = 8;

/** The number of votes for each verdict, the most frequent first. @param {Vote[]} votes */
function tally(votes) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const { verdict } of votes) counts.set(verdict, (counts.get(verdict) ?? 0) + 1);
  return [...counts].sort((a, b) => b[1] - a[1]);
}

/**
 * What a row keeps of the votes of a state. A vote that is a number has no severity.
 * @param {Vote[]} votes @param {Severities} severities @returns {Chip[]}
 */
export function chipsOf(votes, severities) {
  const labelled = votes.length <= MAX_CHIPS
    ? votes.map((vote) => [vote.agent_id, vote.verdict])
    : tally(votes).slice(0, MAX_CHIPS).map(([verdict, agents]) => [count(agents, "agent"), verdict]);
  return labelled.map(([label, verdict]) => ({ label, verdict, severity: shade(verdict, severities[verdict] ?? null) }));
}

/** @param {Chip} chip */
function drawChip({ label, verdict, severity }) {
  const name = h("bdi", { translate: "no" }, idText(label));
  const title = `${idText(label)}: ${words(verdict)}`;
  if (!severity) return h("span", { class: "numeric", title }, name, h("i", {}, verdict));
  const { look, sign } = looks(severity);
  return h("span", { class: look, title, role: "img", "aria-label": title }, h("i", {}, sign), name);
}

/** @param {Chip[]} chips */
export const ballot = (chips) => h("span", { class: "ballot" }, chips.map(drawChip));

/**
 * Says why an object is normal although some agents report trouble; empty if none does.
 * @param {{basis: string, verdict: string, votes: Vote[], kept_until_ms?: ?number}} state @param {Severities} severities
 */
export function outvoted({ basis, verdict, votes, kept_until_ms }, severities) {
  const isNormalByVote = basis === "VOTES" && severities[verdict] === "NORMAL" && !kept_until_ms;
  const trouble = votes.filter((vote) => looks(severities[vote.verdict]).rank < 2);
  if (!isNormalByVote || !trouble.length) return "";
  const said = tally(trouble).map(([alarm]) => words(alarm)).join(" or ");
  return `No alarm: only ${number(trouble.length)} of ${number(votes.length)} ${trouble.length === 1 ? "says" : "say"} ${said}`;
}
