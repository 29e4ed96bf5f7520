// Sums up the incidents of an object by calendar day. This module is pure.

import { endMs } from "./incidents.js";
import { parts } from "./timeline.js";

/**
 * @typedef {{id: string, object_id: string, severity: string, began_ms: number}} Incident
 * @typedef {{verdict: string, at_ms: number}} Transition
 * @typedef {[fromMs: number, untilMs: number]} Span
 * @typedef {{fromMs: number, look: "critical" | "warning" | "normal" | "blank", incidents: number, alarmMs: number}} Day
 */

/** The local midnights that begin the last `count` days, and the one that ends today. @param {number} count @param {number} nowMs */
export function midnights(count, nowMs) {
  const now = new Date(nowMs);
  return Array.from({ length: count + 1 }, (_, i) => new Date(now.getFullYear(), now.getMonth(), now.getDate() - count + 1 + i).getTime());
}

/** When the first of these incidents began. @param {Incident[]} incidents */
export const earliestMs = (incidents) => Math.min(...incidents.map((one) => one.began_ms));

/**
 * The times from `sinceMs` on in which an object had a verdict. The service keeps only the last transitions, so the time
 * between an earlier incident and the oldest transition counts too.
 * @param {Transition[]} transitions the newest first @param {Incident[]} incidents of the object @param {number} sinceMs
 * @returns {Span[]}
 */
export function monitored(transitions, incidents, sinceMs) {
  return [...transitions, { verdict: "", at_ms: earliestMs(incidents) }].flatMap(({ verdict, at_ms }, i) => {
    const [fromMs, untilMs] = [Math.max(at_ms, sinceMs), transitions[i - 1]?.at_ms ?? Infinity];
    return verdict !== "UNDETERMINED" && fromMs < untilMs ? [/** @type {Span} */ ([fromMs, untilMs])] : [];
  });
}

/**
 * The times of the alarms that belong to none of the incidents, for example because Kafka has deleted their records.
 * @param {Transition[]} transitions the newest first @param {Incident[]} incidents of the object
 * @param {(verdict: string) => boolean} isAlarm
 * @returns {Span[]}
 */
export function unarchived(transitions, incidents, isAlarm) {
  return transitions.flatMap(({ verdict, at_ms: fromMs }, i) => {
    const untilMs = transitions[i - 1]?.at_ms ?? Infinity;
    const hasIncident = incidents.some((one) => one.began_ms <= untilMs && (endMs(one) ?? Infinity) >= fromMs);
    return isAlarm(verdict) && !hasIncident ? [/** @type {Span} */ ([fromMs, untilMs])] : [];
  });
}

/**
 * The days between `bounds`. A day without an incident is normal if it overlaps a `known` span and none of the `gaps`.
 * @param {Incident[]} incidents of one object @param {number[]} bounds @param {Span[]} known @param {number} nowMs @param {Span[]} gaps
 * @returns {Day[]}
 */
export function days(incidents, bounds, known, nowMs, gaps = []) {
  const alarms = incidents.flatMap((incident) =>
    parts(incident, nowMs).filter(([look]) => look !== "pause").map(([, from, until]) => ({ incident, from, until })));
  return bounds.slice(1).map((untilMs, i) => {
    const fromMs = bounds[i];
    const during = alarms.filter(({ from, until }) => from < untilMs && (until > fromMs || from >= fromMs));
    const worst = during.some(({ incident }) => incident.severity === "CRITICAL") ? "critical" : "warning";
    /** @param {Span} span */
    const overlaps = ([from, until]) => from < untilMs && until > fromMs;
    return {
      fromMs,
      look: during.length ? worst : known.some(overlaps) && !gaps.some(overlaps) ? "normal" : "blank",
      incidents: new Set(during.map(({ incident }) => incident.id)).size,
      alarmMs: during.reduce((sum, { from, until }) => sum + Math.min(until, untilMs) - Math.max(from, fromMs), 0),
    };
  });
}
