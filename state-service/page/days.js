// Sums up the incidents of an object by calendar day. This module is pure.

import { parts } from "./timeline.js";

/**
 * @typedef {{id: string, object_id: string, severity: string, began_ms: number}} Incident
 * @typedef {{version: number, previous_verdict: ?string, since_ms: number, verdict_since_ms: ?number}} Age the fields of a state
 * @typedef {{fromMs: number, look: "critical" | "warning" | "normal" | "blank", incidents: number, alarmMs: number}} Day
 */

/** The local midnights that begin the last `count` days, and the one that ends today. @param {number} count @param {number} nowMs */
export function midnights(count, nowMs) {
  const now = new Date(nowMs);
  return Array.from({ length: count + 1 }, (_, i) => new Date(now.getFullYear(), now.getMonth(), now.getDate() - count + 1 + i).getTime());
}

/** The earliest time at which the service is known to have run. @param {Age[]} states @param {Incident[]} incidents */
export const earliestMs = (states, incidents) =>
  Math.min(...states.map((state) => state.verdict_since_ms ?? state.since_ms), ...incidents.map((one) => one.began_ms));

/** When an object got its first verdict. A state tells that only until it changes; then this is 0. @param {Age} state */
export const firstVerdictMs = ({ version, previous_verdict, since_ms }) =>
  version === 1 || (version === 2 && previous_verdict === "UNDETERMINED") ? since_ms : 0;

/**
 * The days between `bounds`. A day without an incident is blank if it ended before `knownSinceMs`.
 * @param {Incident[]} incidents of one object @param {number[]} bounds @param {number} knownSinceMs @param {number} nowMs
 * @returns {Day[]}
 */
export function days(incidents, bounds, knownSinceMs, nowMs) {
  const alarms = incidents.flatMap((incident) =>
    parts(incident, nowMs).filter(([look]) => look !== "pause").map(([, from, until]) => ({ incident, from, until })));
  return bounds.slice(1).map((untilMs, i) => {
    const fromMs = bounds[i];
    const during = alarms.filter(({ from, until }) => from < untilMs && (until > fromMs || from >= fromMs));
    const worst = during.some(({ incident }) => incident.severity === "CRITICAL") ? "critical" : "warning";
    return {
      fromMs,
      look: during.length ? worst : untilMs > knownSinceMs ? "normal" : "blank",
      incidents: new Set(during.map(({ incident }) => incident.id)).size,
      alarmMs: during.reduce((sum, { from, until }) => sum + Math.min(until, untilMs) - Math.max(from, fromMs), 0),
    };
  });
}
