// The evidence that an incident keeps, and the actions of its operators, in words.

import { amount, h, number, quoted, time, unit, words } from "./show.js";

/**
 * @typedef {{agent_id: string, verdict: ?string, kind: ?string, rate: ?number, at_ms: number, peak_ms?: number}} Finding
 * @typedef {{peak?: ?{kind: ?string, rate: ?number}, details?: ?{cause: ?string, findings: Finding[], is_about_findings?: boolean, findings_left_out?: number}}} Incident
 * @typedef {{action: string, operator: ?string, note: ?string, target: ?string, expires_at_ms: ?number, is_undo: boolean}} Action
 */

/** Number of different findings that stand in for a cause. */
const MAX_KINDS = 3;

/** @param {?string} name */
const actor = (name) => h("b", {}, h("bdi", { translate: "no" }, name ?? "somebody"));

/** The strongest attack matters most. Without a rate, the cause that most agents give does. @param {?Incident} [incident] */
const hasStrongest = (incident) => unit.isRate() && incident?.peak?.rate != null && !incident.details?.is_about_findings;

/** The different findings of an incident, if the agents agree on none of them. @param {?Incident} [incident] */
export function tiedFindings(incident) {
  if (!incident?.details || incident.details.cause || hasStrongest(incident)) return [];
  return [...new Set(incident.details.findings.flatMap(({ kind }) => kind ?? []))];
}

/** The same as one text. @param {?Incident} [incident] */
export function tiedKinds(incident) {
  const kinds = tiedFindings(incident);
  const more = kinds.length > MAX_KINDS ? `; and ${number(kinds.length - MAX_KINDS)} more` : "";
  return kinds.length ? kinds.slice(0, MAX_KINDS).join("; ") + more : undefined;
}

/** What was wrong in an incident. One of release 0.9 has only its peak. @param {?Incident} [incident] */
export const causeOf = (incident) => (hasStrongest(incident) ? null : incident?.details?.cause) ?? tiedKinds(incident) ?? incident?.peak?.kind;

/** "berlin reported certificate has expired, 60 ms". @param {Finding} finding */
export function describeFinding({ agent_id, verdict, kind, rate }) {
  const said = [kind ?? (verdict && quoted(verdict)), rate != null && amount(rate)].filter(Boolean).join(", ");
  return [actor(agent_id), kind ? " found: " : " reported ", h("bdi", { translate: "no" }, said || "a problem")];
}

/** What the agents have found during an open incident, even if their latest reports say something else. @param {?Incident} [incident] */
export function findingsSection(incident) {
  const findings = incident?.details?.findings.filter(({ kind }) => kind) ?? [];
  // The service lists findings with the worst first, and statuses by agent.
  if (!incident?.details?.is_about_findings) findings.sort((a, b) => a.at_ms - b.at_ms);
  const leftOut = incident?.details?.findings_left_out ?? 0;
  return h("section", { "aria-label": "Findings", hidden: !findings.length }, findings.length > 0 && [h("h2", {}, "Findings in this incident"),
    h("ol", { class: "past" }, findings.map((one) => h("li", {}, time(one.peak_ms ?? one.at_ms, "second"), h("span", {}, describeFinding(one))))),
    leftOut > 0 && h("p", {}, `Milder or older ones that are not listed: ${number(leftOut)}`)]);
}

/** @type {Record<string, (target: ?string) => unknown>} */
const ACTIONS = {
  ACKNOWLEDGE: () => "acknowledged it",
  CLEAR_ACKNOWLEDGEMENT: () => "ended the acknowledgement",
  SILENCE: () => "silenced it",
  CLEAR_SILENCE: () => "ended the silence",
  SET_STATE: (verdict) => `set the verdict to ${quoted(verdict)}`,
  CLEAR_OVERRIDE: () => "ended the override",
  RELEASE: () => "released the alarm",
  WITHDRAW_VOTE: (agent) => ["withdrew the vote of ", actor(agent)],
  MUTE_AGENT: (agent) => ["muted ", actor(agent)],
  UNMUTE_AGENT: (agent) => ["unmuted ", actor(agent)],
};

/** An undo is sent as the opposite action. @type {typeof ACTIONS} */
const UNDOS = {
  ACKNOWLEDGE: (holder) => ["pressed Undo, so ", actor(holder), " has it again"],
  CLEAR_ACKNOWLEDGEMENT: () => "undid the acknowledgement",
  SILENCE: (holder) => ["pressed Undo, so the silence of ", actor(holder), " is back"],
  CLEAR_SILENCE: () => "undid the silence",
  SET_STATE: (verdict) => `pressed Undo, so the override to ${quoted(verdict)} is back`,
  CLEAR_OVERRIDE: () => "undid the override",
};

/** "ann silenced it until 14:00: deployment". @param {Action} action */
export function describeAction({ action, operator, note, target, expires_at_ms, is_undo }) {
  const did = (is_undo ? UNDOS[action] : null) ?? ACTIONS[action] ?? (() => words(action));
  return [actor(operator), " ", did(target), expires_at_ms && [" until ", time(expires_at_ms, "minute")], !is_undo && note && [": ", h("bdi", {}, note)]];
}
