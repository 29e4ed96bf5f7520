// Bans, and other routine verdicts: when one ends, and which command releases it.

import { ask } from "./show.js";

/**
 * An entry of GET /v1/routine.
 * @typedef {{state: {object_id: string, override: ?object}, kind: ?string, until_ms: ?number, votes_until_ms?: ?number}} Ban
 */

/** A release outlasts the votes by at least this time, because the page knows the service's clock only roughly. */
const MARGIN_MS = 5_000;

/** The ban of an object; null if it has none. @param {string} id @returns {Promise<?Ban>} */
export async function readBan(id) {
  // The list is sorted by id, so a page that begins just before the id has the object first.
  const letters = [...id];
  const last = letters.pop()?.codePointAt(0) ?? 1;
  const after = `${letters.join("")}${String.fromCodePoint(last - 1)}\u{10ffff}`;
  const { body: { objects: [first] } } = await ask(`v1/routine?${new URLSearchParams({ after, limit: "1", stale: "1d" })}`);
  return first?.state.object_id === id ? first : null;
}

/**
 * The command for PATCH /v1/objects that releases a ban: an override that lasts until the last vote for the ban has expired.
 * It is rounded up to minutes, so that many bans share a command.
 * @param {Ban} ban @param {string} verdict the normal one @param {?string} note @param {number} nowMs
 */
export function releaseCommand({ state, until_ms, votes_until_ms }, verdict, note, nowMs) {
  if (state.override && !votes_until_ms) return { action: "CLEAR_OVERRIDE" };
  const endMs = votes_until_ms ?? until_ms;
  const expires_in = endMs && `${Math.max(1, Math.ceil((endMs + MARGIN_MS - nowMs) / 60_000))}m`;
  return { action: "SET_STATE", verdict, note, expires_in };
}
