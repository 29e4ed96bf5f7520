// Shows the votes about an object at a glance: one chip for each agent, in the colour and shape of its vote.

import { described } from "./description.js";
import { count, h, idText, looks, number, quoted, shade, words } from "./show.js";

/**
 * @typedef {{agent_id: string, verdict: string}} Vote
 * @typedef {Record<string, ?string>} Severities
 * @typedef {{label: string, verdict: string, severity: ?string, isSilent?: boolean}} Chip the vote of one agent, or the equal votes of many
 */

/** With more votes than this, equal votes share a chip. There are never more chips. */
const MAX_CHIPS = 8;

/** The agents that the service takes for silent. Their votes can count for a day, but say nothing about the present. */
export const silent = { agentIds: /** @type {string[]} */ ([]) };

/** @param {{agent_id: string}} vote */
export const isFromSilentAgent = (vote) => silent.agentIds.includes(vote.agent_id);

/** Does a normal verdict rest only on the votes of silent agents? @param {{severity: ?string, override: ?object, votes: Vote[]}} state */
export const isUnwatched = ({ severity, override, votes }) => severity === "NORMAL" && !override && votes.length > 0 && votes.every(isFromSilentAgent);

/** Does an alarm stay until an operator releases it? @param {{reason?: ?string}} state */
export const isHeld = ({ reason }) => reason === "HELD";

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
  /** @param {string} label @param {string} verdict @returns {Chip} */
  const chip = (label, verdict) => ({ label, verdict, severity: shade(verdict, severities[verdict] ?? null) });
  if (votes.length <= MAX_CHIPS) return votes.map((vote) => chip(vote.agent_id, vote.verdict));
  const shared = [false, true].flatMap((isSilent) => tally(votes.filter((vote) => isFromSilentAgent(vote) === isSilent))
    .map(([verdict, agents]) => ({ ...chip(count(agents, "agent"), verdict), isSilent })));
  return shared.slice(0, MAX_CHIPS);
}

/** @param {Chip} chip */
function drawChip({ label, verdict, severity, isSilent = isFromSilentAgent({ agent_id: label }) }) {
  const name = h("bdi", { translate: "no" }, idText(label));
  const title = `${idText(label)}: ${words(verdict)}${isSilent ? ", but silent since then" : ""}`;
  if (!severity) return h("span", { class: isSilent ? "numeric silent" : "numeric", title }, name, h("i", {}, verdict));
  const { look, sign } = looks(isSilent && severity === "NORMAL" ? null : severity);
  return h("span", { class: isSilent ? `${look} silent` : look, title, role: "img", "aria-label": title }, h("i", {}, sign), name);
}

/** @param {Chip[]} chips */
export const ballot = (chips) => h("span", { class: "ballot" }, chips.map(drawChip));

/**
 * Says that an object is normal although some agents report trouble; empty if none does. The number of votes is given as the
 * reason only if the rule counts them.
 * @param {{basis: string, verdict: string, votes: Vote[], kept_until_ms?: ?number}} state @param {Severities} severities
 * @param {{countsVotes: boolean, agentsForAlarm: ?number}} [rule]
 */
export function outvoted({ basis, verdict, votes, kept_until_ms }, severities, { countsVotes, agentsForAlarm } = described) {
  const isNormalByVote = basis === "VOTES" && severities[verdict] === "NORMAL" && !kept_until_ms;
  const trouble = votes.filter((vote) => looks(severities[vote.verdict]).rank < 2);
  if (!isNormalByVote || !trouble.length) return "";
  const said = `${trouble.length === 1 ? "says" : "say"} ${tally(trouble).map(([alarm]) => quoted(alarm)).join(" or ")}`;
  if (countsVotes && trouble.length < votes.length) return `No alarm: only ${number(trouble.length)} of ${number(votes.length)} ${said}`;
  const agents = `${count(trouble.length, "agent")} ${said}`;
  return countsVotes && agentsForAlarm && trouble.length < agentsForAlarm ? `${agents}, but an alarm needs ${number(agentsForAlarm)}` : `No alarm, although ${agents}`;
}
