// Reads GET /v1/alarms regularly, for what the watch cannot tell: present rates, and trouble behind a verdict that is
// not an alarm.

import { tiedKinds } from "./findings.js";
import { ask, clock } from "./show.js";
import { row } from "./watch.js";

const TROUBLE_MS = 3_000;
const CALM_MS = 10_000;
/** The pause is this many times as long as the answer took, so that open tabs cannot overload the service. */
const REST = 10;
const LONGEST_PAUSE_MS = 60_000;
/** The page reads at most this many pages of 1,000 objects. */
const MOST_PAGES = 10;
/** Number of rates in the curve of an object. */
const CURVE = 60;
/** If there are more sums than this, every other one is dropped. */
const MOST_SUMS = 1_200;

export class Alarms {
  /** The last answer for each object, with `curve`, its last rates. */
  present = new Map();
  /** The sum of all rates since the page was opened, as `[time, sum]`. */
  sums = [];
  /** Has the service answered, or failed to? */
  isRead = false;
  /** Why the last answer was missing or incomplete; empty if it was complete. */
  error = "";

  /** Rows with a `condition` whose verdict is not an alarm, by object id. */
  #hidden = new Map();
  /** Transitions that have come while an answer was on its way, by object id. Null if no answer is. */
  #meanwhile = null;
  /** Rows with their present rate, by the row without it. */
  #merged = new WeakMap();
  #timer = 0;
  #isHurried = false;
  /** The service is not asked again before this time. */
  #restedMs = 0;
  #severities;
  #changed;

  /**
   * `severities` returns the severity of each verdict. `changed` is called after each attempt to read. After a complete
   * answer, it gets the time of the request.
   */
  constructor(severities, changed) {
    this.#severities = severities;
    this.#changed = changed;
  }

  /** The rows of the watch and the hidden ones, each with its present rate. */
  rows(watched) {
    const rows = new Map(watched);
    for (const [id, row] of this.#hidden) if (!(rows.get(id)?.version > row.version)) rows.set(id, row);
    return [...rows.values()].map((row) => {
      if (!this.#merged.has(row)) this.#merged.set(row, this.#withRate(row));
      return this.#merged.get(row);
    });
  }

  #withRate(row) {
    const now = this.present.get(row.id);
    // The last answer can be older than the absence of the agents.
    if (!row.votes && row.condition === "silent") return row;
    // The peak of an alarm that has just begun is its present rate.
    if (!now) return row.condition === "alarm" && clock.now() - row.since < CALM_MS ? { ...row, rate: row.peak } : row;
    return { ...row, rate: now.rate, kind: tiedKinds(row.incident) ?? now.kind ?? row.kind, peak: now.peak_rate ?? row.peak, curve: now.curve };
  }

  /** Takes a transition from the watch; `fresh` is null if the object was deleted. */
  take(id, fresh) {
    this.#meanwhile?.set(id, fresh);
    this.#hide(id, fresh);
    // The watch also drops an object that has left its verdicts while the page was away. An override may be the reason.
    if (this.isRead && (!fresh || (fresh.condition && !this.present.size))) this.hurry();
  }

  #hide(id, fresh) {
    if (fresh?.version <= this.#hidden.get(id)?.version) return;
    if (fresh?.condition && fresh.condition !== "alarm") this.#hidden.set(id, fresh);
    else this.#hidden.delete(id);
  }

  /** Reads again as soon as the service has had its pause. */
  hurry() {
    // An answer that is on its way may be too old already.
    if (this.#meanwhile) this.#isHurried = this.isRead;
    else this.#readIn(this.#restedMs - Date.now());
  }

  #readIn(ms) {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.read(), Math.max(0, Math.min(ms, LONGEST_PAUSE_MS)));
  }

  /** Reads now, and then regularly. */
  async read() {
    const askedMs = clock.now();
    const begunMs = Date.now();
    this.#meanwhile = new Map();
    try {
      this.#keep(await readAll());
    } catch (error) {
      this.error = error.status ? error.message : "the service does not respond";
      // Old rates must not look like present ones.
      this.present = new Map();
    }
    [this.#meanwhile, this.#merged, this.isRead] = [null, new WeakMap(), true];
    const restMs = this.error ? TROUBLE_MS : REST * (Date.now() - begunMs);
    this.#restedMs = Date.now() + restMs;
    this.#readIn(Math.max(restMs, this.#isHurried ? 0 : this.present.size || this.error ? TROUBLE_MS : CALM_MS));
    this.#isHurried = false;
    this.#changed(this.error ? null : askedMs);
  }

  #keep({ objects, error }) {
    const before = this.present;
    [this.present, this.error] = [new Map(), error];
    // An object that is missing in an incomplete answer may still be in trouble.
    if (!error) this.#hidden.clear();
    let sum = 0;
    for (const { state, ...now } of objects) {
      const id = now.object_id;
      const curve = before.get(id)?.curve ?? [];
      now.curve = now.rate == null ? [] : [...curve.slice(1 - CURVE), now.rate];
      sum += now.rate ?? 0;
      const fresh = state && row(state, this.#severities(), now.overruled);
      this.present.set(id, { ...now, incident: fresh?.incident });
      this.#hidden.delete(id);
      this.#hide(id, fresh);
    }
    for (const [id, fresh] of this.#meanwhile) if (!(fresh?.version <= this.present.get(id)?.version)) this.#hide(id, fresh);
    if (error) return;
    if (this.sums.length >= MOST_SUMS) this.sums = this.sums.filter((_, i) => i % 2);
    this.sums.push([clock.now(), sum]);
  }
}

export async function readAll(url = "") {
  const query = new URLSearchParams({ stale: "1d", partial: true });
  const objects = [];
  let error = "";
  for (let page = 0; page < MOST_PAGES; page++) {
    const { body } = await ask(`${url}v1/alarms?${query}`);
    objects.push(...body.objects);
    if (body.partial) error = "some objects cannot be read";
    if (!body.next) return { objects, error };
    query.set("after", body.next);
  }
  return { objects, error: "there are too many" };
}
