// Holds the incidents that the timeline shows. Reading the archive is expensive for the service. So each time span is
// read once, and the watch keeps the incidents current.

import { causeOf } from "./findings.js";
import { ask, clock } from "./show.js";

/** The page reads at most this many pages of 1,000 incidents for a time span. */
const MOST_PAGES = 5;
/** If the page holds more incidents than this, it forgets the oldest that are over. */
const MOST_INCIDENTS = 6_000;
const RETRY_MS = 30_000;

/** When the first agent reported the trouble. Clocks of agents can be ahead. */
export const firstMs = ({ first_report, began_ms }) => Math.min(first_report?.at_ms ?? began_ms, began_ms);

export const isOver = ({ phase, over_ms }) => phase === "OVER" || (over_ms != null && over_ms <= clock.now());

/** When the alarm ended; null while it goes on or may go on. After a reset, only its last change is known. */
export function endMs(incident) {
  const { phase, ended_ms, over_ms, phase_since_ms } = incident;
  if (isOver(incident)) return ended_ms ?? over_ms ?? phase_since_ms;
  return phase === "CALM" ? ended_ms ?? phase_since_ms : null;
}

export class Incidents {
  /** Why the archive cannot be read; empty if it can. */
  error = "";
  /** Are the oldest incidents of the time span missing, because it has too many? */
  isCut = false;
  isBusy = false;

  /** The incidents by their id, each with its `object_id`, and `heardMs`, when the page last heard of it. */
  #all = new Map();
  /** The time span that was read; null if none was. Its `until` is null if it goes on. */
  #span = null;
  #failedMs = -Infinity;
  #changed;

  constructor(changed) {
    this.#changed = changed;
  }

  /** Was the archive read? */
  get isRead() {
    return this.#span !== null;
  }

  /** The incidents that were open between two times; `until` null means now. */
  between(from, until) {
    const fits = (one) => (endMs(one) ?? Infinity) >= from && one.began_ms <= (until ?? Infinity);
    return [...this.#all.values()].filter(fits);
  }

  /** Reads a time span from the archive, unless that was done before. */
  async need(from, until = null) {
    const known = this.#span;
    const isSame = known?.until === until && (until === null ? Math.abs(known.length - (clock.now() - from)) < 60_000 : known.from === from);
    const isInside = known && !this.isCut && known.from <= from && (known.until ?? Infinity) >= (until ?? Infinity);
    if (isSame || isInside) this.error = "";
    if (isSame || isInside || this.isBusy || Date.now() - this.#failedMs < RETRY_MS) return;
    this.isBusy = true;
    const askedMs = clock.now();
    try {
      const query = new URLSearchParams({ since: Math.floor(from), ...(until && { until: Math.ceil(until) }) });
      const found = [];
      let next;
      for (let page = 0; page < MOST_PAGES && (next || !page); page++) {
        if (next) query.set("after", next);
        const { body } = await ask(`v1/incidents?${query}`, { signal: AbortSignal.timeout(30_000) });
        found.push(...body.incidents);
        next = body.next;
      }
      // The watch has newer news than the archive.
      for (const [id, one] of this.#all) if (one.heardMs < askedMs && endMs(one) !== null) this.#all.delete(id);
      for (const one of found) if (!(this.#all.get(one.id)?.heardMs >= askedMs)) this.#keep(one.object_id, one, askedMs);
      [this.#span, this.isCut, this.error] = [{ from, until, length: askedMs - from }, Boolean(next), ""];
    } catch (error) {
      [this.error, this.#failedMs] = [error.status ? error.message : "the service does not respond", Date.now()];
    }
    this.isBusy = false;
    this.#changed();
  }

  /** Makes `need` read the archive again, because the page has missed news. */
  forget() {
    this.#span = null;
  }

  /** Takes the incident of a state. */
  take(objectId, incident) {
    if (!incident) return;
    this.#keep(objectId, incident, clock.now());
    if (this.#all.size <= MOST_INCIDENTS) return;
    const over = [...this.#all.values()].filter(isOver).sort((a, b) => a.began_ms - b.began_ms);
    for (const { id } of over.slice(0, MOST_INCIDENTS / 10)) this.#all.delete(id);
    this.isCut ||= over.length > 0;
  }

  #keep(object_id, { agents, details, ...incident }, heardMs) {
    this.#all.set(incident.id, { ...incident, cause: causeOf({ ...incident, details }), object_id, heardMs });
  }

  /**
   * Takes a complete answer of GET /v1/alarms, which was requested at `askedMs`. Peaks and phases change without a
   * transition, and so does the end of an incident.
   */
  update(present, askedMs) {
    const isNewer = (id) => this.#all.get(id)?.heardMs >= askedMs;
    for (const [id, { incident }] of present) if (incident && !isNewer(incident.id)) this.#keep(id, incident, askedMs);
    for (const one of this.#all.values()) {
      if (isOver(one) || isNewer(one.id)) continue;
      const now = present.get(one.object_id);
      const isReplaced = now?.incident && now.incident.id !== one.id;
      if (!now || isReplaced) Object.assign(one, { phase: "OVER", ended_ms: one.ended_ms ?? askedMs });
      else if (now.peak_rate > (one.peak?.rate ?? -1)) one.peak = { kind: now.kind, rate: now.peak_rate, at_ms: askedMs };
    }
  }
}
