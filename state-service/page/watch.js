// Follows GET /v1/watch: holds a row for each object with a watched verdict, and knows whether the page is live.

import { causeOf } from "./findings.js";
import { agreeing, api, clock, looks, parse } from "./show.js";
import { chipsOf, isHeld } from "./votes.js";

/** Without news for this time, the page is not live. The service sends news every 2 s. */
const MAX_IDLE_MS = 4_800;
/**
 * A new connection may take this time until its first event. While Kafka does not answer, the service refuses a
 * connection only after 5 s or more.
 */
const ANSWER_MS = 10_000;
/** Pauses before a new connection, which grow while connections fail. */
const SHORTEST_PAUSE_MS = 200;
const LONGEST_PAUSE_MS = 2_000;
/**
 * After this time without news, for example because the computer was asleep, a new snapshot is smaller than all
 * transitions since then.
 */
const SNAPSHOT_AFTER_MS = 60_000;

/** The status of the answer to this request; null if there is none. */
async function statusOf(url) {
  try {
    const answer = await fetch(url, { cache: "no-store", signal: AbortSignal.timeout(ANSWER_MS) });
    answer.body?.cancel();
    return answer.status;
  } catch {
    return null;
  }
}

/** The trouble that each phase of an incident means, if the verdict is not an alarm. */
const CONDITIONS = { AGENTS_SILENT: "silent", FADING: "silent", AGENTS_TIED: "tied", SET_TO_NORMAL: "overruled" };

/**
 * What the list shows of a state. A storm can have many objects, so a row keeps only a few `chips` of the votes.
 * `overruled` is the alarm that an override hides, if that is known.
 *
 * `condition` says why the object needs attention: `alarm`, or one of `CONDITIONS`. `alarm` is the verdict in question.
 */
export function row(state, severities, overruled) {
  const { incident, evidence } = state;
  // States of release 0.1 have no severity.
  const severity = state.severity ?? severities[state.verdict];
  const condition = looks(severity).rank < 2 ? "alarm" : overruled ? "overruled" : CONDITIONS[incident?.phase];
  const alarm = condition === "alarm" ? state.verdict : overruled ?? incident?.verdict;
  return {
    id: state.object_id,
    verdict: state.verdict,
    severity,
    condition,
    alarm,
    incident,
    isHeld: isHeld(state),
    basis: state.basis,
    version: state.version,
    since: (condition && incident?.began_ms) || (state.verdict_since_ms ?? state.since_ms),
    kind: causeOf(incident) ?? evidence?.kind,
    fields: state.fields,
    peak: incident?.peak?.rate ?? evidence?.peak_rate,
    dissenting: state.votes.filter((vote) => vote.verdict === alarm).length,
    agreeing: agreeing(state),
    votes: state.votes.length,
    chips: chipsOf(state.votes, severities),
    override: state.override,
    acknowledgement: state.acknowledgement,
    silence: state.silence,
  };
}

export class Watch {
  /** The rows of all objects with a watched verdict, by object id. */
  objects = new Map();
  /** The verdicts that are watched. */
  verdicts = [];
  /** The severity of each verdict. */
  severities = {};
  /** The watched verdicts whose objects are all known, because a snapshot with them was complete. */
  known = [];
  /** Has a snapshot been complete, and did news come within the last seconds? */
  live = false;
  /** Was the page live before? */
  wasLive = false;
  /** Did no news come for too long? At the start, the page is neither live nor lost. */
  lost = false;
  /** When the page last knew all transitions, by the clock of this computer. */
  heardMs = null;
  /** The last long time without news, as `{from, until}` by the service's clock, for example while the computer was asleep. */
  away = null;

  #begunMs = Date.now();
  /** How far the service's clock was ahead at `heardMs`. */
  #aheadMs = 0;
  #source = null;
  #idleTimer = 0;
  #retry = 0;
  #pause = SHORTEST_PAUSE_MS;
  /** Id of the last event. A new connection continues there. */
  #position = "";
  /** Ids of the snapshot that is arriving; null if none is. */
  #seen = null;
  #changed;

  /** `changed` is called after each change, with the old and the new row if an object has changed. */
  constructor(changed) {
    this.#changed = changed;
    setInterval(() => this.check(), 1_000);
  }

  /** Watches these verdicts, from a new snapshot on. */
  follow(verdicts) {
    this.verdicts = verdicts;
    this.known = this.known.filter((verdict) => verdicts.includes(verdict));
    for (const [id, row] of this.objects) if (!verdicts.includes(row.verdict)) this.objects.delete(id);
    this.#position = "";
    this.#connect();
  }

  /** Takes a state that was read from the API. Rates and votes change without a transition. */
  refresh(state) {
    const old = this.objects.get(state.object_id);
    if (old?.version !== state.version) return;
    this.objects.set(old.id, { ...row(state, this.severities), since: old.since });
    this.#changed();
  }

  /** Frees the connection. If the page runs again, `check` opens a new one. */
  suspend() {
    this.#source?.close();
  }

  /** Notices a connection without events. Timers can be late after a suspend of the computer, so this compares the time. */
  check() {
    if (Date.now() - (this.heardMs ?? this.#begunMs) < MAX_IDLE_MS) return;
    if (!this.lost) {
      [this.live, this.lost] = [false, true];
      this.#changed();
    }
    // The connection may be dead without an error, for example after a change of the network.
    if (this.#source && Date.now() >= this.#source.deadMs) this.#connect();
  }

  #connect() {
    clearTimeout(this.#retry);
    this.#source?.close();
    if (Date.now() - this.heardMs > SNAPSHOT_AFTER_MS) this.#position = "";
    const query = new URLSearchParams({ verdict: this.verdicts.join(",") });
    if (this.#position) query.set("last_event_id", this.#position);
    this.#seen = this.#position ? null : new Set();
    const source = new EventSource(api(`v1/watch?${query}`));
    source.deadMs = Date.now() + ANSWER_MS;
    let isAnswered = false;
    const on = (name, act) =>
      source.addEventListener(name, (event) => {
        if (source !== this.#source) return;
        isAnswered = true;
        act(parse(event.data));
        // Continuing from the middle of a snapshot would leave out the rest of it.
        if (!this.#seen) this.#position = event.lastEventId || this.#position;
        this.#heard();
      });
    on("state", (state) => this.#take(state));
    on("deleted", ({ object_id }) => this.#drop(object_id));
    const keepTime = ({ at_ms }) => {
      clock.set(at_ms);
      this.#pause = SHORTEST_PAUSE_MS;
    };
    on("alive", keepTime);
    on("live", (live) => {
      keepTime(live);
      if (this.#seen) for (const id of this.objects.keys()) if (!this.#seen.has(id)) this.#drop(id);
      this.#seen = null;
      this.known = this.verdicts;
    });
    source.onerror = async () => {
      if (source !== this.#source) return;
      // After an error status, the browser gives up, and the source is closed.
      const isRefused = !isAnswered && source.readyState === EventSource.CLOSED;
      // The browser would wait for seconds before it connects again. So connect here.
      source.close();
      this.#source = null;
      // Only a position that is too old needs a new snapshot. The browser does not tell the status, so ask again.
      if (isRefused && this.#position && (await statusOf(source.url)) === 410) this.#position = "";
      if (this.#source) return;
      this.#retry = setTimeout(() => this.#connect(), this.#pause);
      this.#pause = Math.min(LONGEST_PAUSE_MS, this.#pause * 2);
    };
    this.#source = source;
  }

  #heard() {
    this.#source.deadMs = Date.now() + MAX_IDLE_MS;
    // No transitions arrive before the snapshot is complete. So if a page that was live connects again, the events of
    // the snapshot do not keep it live.
    if (this.#seen && this.wasLive) return;
    if (this.wasLive && Date.now() - this.heardMs > SNAPSHOT_AFTER_MS) this.away = { from: this.heardMs + this.#aheadMs, until: clock.now() };
    [this.heardMs, this.#aheadMs] = [Date.now(), clock.ahead];
    clearTimeout(this.#idleTimer);
    this.#idleTimer = setTimeout(() => this.check(), MAX_IDLE_MS);
    if (!this.live && this.#seen === null) {
      [this.live, this.wasLive, this.lost] = [true, true, false];
      this.#changed();
    }
  }

  #take(state) {
    this.#seen?.add(state.object_id);
    const old = this.objects.get(state.object_id);
    const fresh = row(state, this.severities);
    if (this.verdicts.includes(fresh.verdict)) this.objects.set(fresh.id, fresh);
    else this.objects.delete(fresh.id);
    this.#changed(old, fresh);
  }

  #drop(id) {
    const old = this.objects.get(id);
    this.objects.delete(id);
    if (old) this.#changed(old, null);
  }
}
