// The objects that need no attention, each with its votes and its last days: all of them, or the hits of a search. It reads
// one page of objects, their histories and one page of incidents, so its cost does not depend on the number of objects.

import { cutId } from "./cut.js";
import { described } from "./description.js";
import { days, earliestMs, midnights, monitored, unarchived } from "./days.js";
import { Poll } from "./poll.js";
import { TYPING_MS, searchFilter } from "./search.js";
import { ago, ask, badge, clock, count, duration, fill, h, idText, looks, number, objectLink, objectPath, shade, time, words } from "./show.js";
import { ballot, chipsOf, isUnwatched, outvoted, silent } from "./votes.js";

/**
 * @import {Day, Incident, Transition} from "./days.js"
 * @typedef {{version: number, since_ms: number, verdict_since_ms: ?number}} Age
 * @typedef {{agent_id: string, verdict: string, observed_at_ms: number}} Vote
 * @typedef {Age & {object_id: string, verdict: string, basis: string, severity: ?string, override: ?object, silence: ?{expires_at_ms: number}, votes: Vote[]}} State
 * @typedef {object} Page
 * @property {{find: string, field: ?string}} filter
 * @property {Record<string, number>} counts
 * @property {{severities: Record<string, ?string>}} summary
 * @property {{known: string[]}} watch
 * @property {?string} openId
 * @property {{between: (from: number, until: null) => Incident[]}} incidents
 * @property {(filter?: object) => string} query
 * @property {() => void} changed
 */

const DAYS = 30;
/** Number of objects that are shown at first, and that each click on "Show more" adds. */
const STEP = 48;
const OBJECTS_MS = 10_000;
/** Reading the archive is expensive, and the watch brings the new incidents. */
const ARCHIVE_MS = 3_600_000;
const DATE = new Intl.DateTimeFormat("en-GB", { weekday: "short", day: "numeric", month: "short" });

/** @param {Record<string, string>} filter @param {number} limit */
async function readObjects(filter, limit) {
  /** @type {{objects: State[], next?: string}} */
  const found = { objects: [] };
  do {
    const query = { ...filter, ...(found.next && { after: found.next }), limit: String(limit - found.objects.length) };
    const { body } = await ask(`v1/objects?${new URLSearchParams(query)}&stale=1d`);
    found.objects.push(...body.objects);
    found.next = body.next;
  } while (found.next && found.objects.length < limit);
  return found;
}

/** @returns {Promise<{incidents: Incident[], next?: string}>} */
const readArchive = async () => (await ask(`v1/incidents?since=${midnights(DAYS, clock.now())[0]}`, { signal: AbortSignal.timeout(30_000) })).body;

/** @param {State} state */
const verdictSinceMs = (state) => state.verdict_since_ms ?? state.since_ms;
/** A history is read again only after the verdict has changed. @param {State} state */
const historyKey = (state) => `${verdictSinceMs(state)} ${state.object_id}`;

/**
 * Reads the transitions of the objects whose verdict may have changed in the last days, unless they are `cached`.
 * @param {State[]} states @param {Map<string, Transition[]>} [cached]
 */
async function readHistories(states, cached) {
  const [fromMs] = midnights(DAYS, clock.now());
  /** @type {Map<string, Transition[]>} */
  const histories = new Map();
  for (const state of states.filter((one) => one.version > 1 && verdictSinceMs(one) > fromMs)) {
    const key = historyKey(state);
    histories.set(key, cached?.get(key) ?? (await ask(`${objectPath(state.object_id)}/history?stale=1d`)).body.transitions);
  }
  return histories;
}

/** @param {number} incidents @param {number} alarmMs */
const total = (incidents, alarmMs) => (incidents ? `${count(incidents, "incident")}, ${duration(alarmMs)}` : "no incident");

/** A state has only the fresh votes. @param {Vote[]} [votes] */
export const lastHeard = (votes = []) => (votes.length ? `last heard ${ago(Math.max(...votes.map((vote) => vote.observed_at_ms)))} ago` : "no fresh report");

export class Overview {
  #page;
  #element;
  /** The query by which the objects were read. */
  #search = "";
  #limit = STEP;
  /** @type {?Poll<Awaited<ReturnType<typeof readObjects>>>} */
  #objects = null;
  /** @type {?Poll<Awaited<ReturnType<typeof readArchive>>>} */
  #archive = null;
  /** @type {?Poll<Map<string, Transition[]>>} */
  #histories = null;
  /** What the cards were drawn from. They have thousands of elements, and the page is drawn every second. @type {unknown[]} */
  #drawn = [];
  /** The ids that the list above had at the last drawing. @type {string[]} */
  #listed = [];

  /** @param {Page} page @param {HTMLElement} element */
  constructor(page, element) {
    this.#page = page;
    this.#element = element;
  }

  refresh() {
    this.#objects?.refresh();
  }

  /** Makes `render` read the archive and the histories again. */
  forget() {
    this.#archive?.stop();
    this.#histories?.stop();
    this.#archive = this.#histories = null;
  }

  /** The link of an object, if it is shown. @param {string} id */
  link(id) {
    return this.#element.querySelector(`[data-key="${CSS.escape(id)}"] a`);
  }

  hide() {
    this.#objects?.stop();
    this.forget();
    [this.#objects, this.#drawn] = [null, []];
    fill(this.#element, []);
  }

  /** @param {string[]} listed the ids that the list above shows @param {boolean} hasHistory can the scenario have incidents? */
  render(listed, hasHistory) {
    const { filter: { find, field }, counts, watch, openId, query, changed } = this.#page;
    const filter = searchFilter(find, field);
    const search = String(new URLSearchParams(filter));
    if (!this.#objects || search !== this.#search) {
      this.#objects?.stop();
      [this.#search, this.#limit] = [search, STEP];
      this.#objects = new Poll(() => readObjects(filter, this.#limit), OBJECTS_MS, changed, find ? TYPING_MS : 0);
    }
    // The card of an object that has left the list needs its new verdict.
    if (!find && this.#listed.some((id) => !listed.includes(id))) this.#objects.refresh();
    this.#listed = listed;
    if (hasHistory) this.#archive ??= new Poll(readArchive, ARCHIVE_MS, changed);
    const { value, error } = this.#objects;
    if (value !== this.#drawn[0]) this.#histories?.refresh();
    if (hasHistory) this.#histories ??= new Poll(() => readHistories(this.#objects?.value?.objects ?? [], this.#histories?.value), ARCHIVE_MS, changed);
    const pastError = this.#archive?.error || this.#histories?.error;
    const inputs = [value, error, this.#archive?.value, this.#histories?.value, pastError, listed.join(), openId, query(), silent.agentIds.join(), described.agentsForAlarm];
    if (inputs.every((one, i) => one === this.#drawn[i])) return;
    this.#drawn = inputs;

    const unlisted = value?.objects.filter((state) => !listed.includes(state.object_id)) ?? [];
    // The list has all objects with a watched verdict. So an unlisted state with such a verdict is outdated.
    const states = unlisted.filter((state) => find || !watch.known.includes(state.verdict));
    const showMore = () => {
      this.#limit += STEP;
      this.refresh();
    };
    const all = Object.values(counts).reduce((sum, n) => sum + n, 0);
    const caveats = [error && `Cannot read the objects: ${error}.`, pastError && `Cannot read the last days: ${pastError}.`];
    const legend = [["normal", "no incident"], ["warning", "warning"], ["critical", "critical"], ["blank", "no data"]];
    fill(this.#element, [
      h("div", { class: "title", hidden: !states.length },
        h("h2", {}, search ? (listed.length ? "Other matches" : "Matches") : `${listed.length ? "Other objects: votes" : "Votes"} and the last ${DAYS} days`),
        hasHistory && h("p", { class: "legend" }, legend.map(([look, text]) => h("span", {}, h("i", { class: `key ${look}` }), text)))),
      h("p", { class: "failed" }, caveats.filter(Boolean).join(" ")),
      h("ul", { class: "cards" }, this.#cards(states)),
      h("p", { class: "quiet" },
        !value && !error && "Reading…",
        value && search && !states.length && !listed.length && "No object matches.",
        value?.next && [`The first ${number(value.objects.length)}${search ? "" : ` of ${number(all)}`} by name. `,
          h("button", { type: "button", onclick: showMore }, "Show more")]),
    ]);
  }

  /** @param {State[]} states */
  #cards(states) {
    const { incidents: recent, summary, openId, query } = this.#page;
    const nowMs = clock.now();
    const bounds = midnights(DAYS, nowMs);
    const dates = bounds.map((ms) => DATE.format(ms));
    const archive = this.#archive?.value;
    const incidents = [...new Map([...(archive?.incidents ?? []), ...recent.between(bounds[0], null)].map((one) => [one.id, one])).values()];
    // If the archive has more than one page, the day of the oldest incident that was read is incomplete.
    const cutMs = archive?.next && midnights(1, earliestMs(archive.incidents))[1];
    const knownSinceMs = archive ? cutMs || 0 : Infinity;
    /** @param {Day} day @param {number} i */
    const bar = ({ fromMs, look, incidents, alarmMs }, i) => h(incidents ? "a" : "i", {
      class: look,
      title: `${dates[i]}: ${look === "blank" ? "no data" : total(incidents, alarmMs)}`,
      href: incidents > 0 && `#/night${query({ from: fromMs, until: bounds[i + 1] })}`,
    });
    return states.map((state) => {
      const { object_id: id, verdict, severity, silence, override } = state;
      const own = incidents.filter((one) => one.object_id === id);
      const earlier = this.#histories?.value?.get(historyKey(state))?.filter((one) => one.at_ms <= verdictSinceMs(state)) ?? [];
      const transitions = [{ verdict, at_ms: verdictSinceMs(state) }, ...earlier];
      const known = monitored(transitions, own, knownSinceMs);
      const gaps = unarchived(transitions, own, (one) => looks(summary.severities[one]).rank < 2);
      const isPartial = Boolean(cutMs) || gaps.some(([, untilMs]) => untilMs > bounds[0]);
      const [whole] = days(own, [bounds[0], bounds[DAYS]], known, nowMs);
      const orders = [override && "overridden", override && silence && ", ", silence && ["silenced until ", time(silence.expires_at_ms, "minute")]];
      const dissent = outvoted(state, summary.severities);
      return h("li", { "data-key": id, class: id === openId && "open" },
        h("p", {},
          h("a", { href: objectLink(id, query()), title: idText(id) }, cutId(id)),
          isUnwatched(state) ? badge(null, "agents silent") : badge(shade(verdict, severity), words(verdict))),
        ballot(chipsOf(state.votes, summary.severities)),
        this.#archive && h("div", { class: "days" }, days(own, bounds, known, nowMs, gaps).map(bar)),
        h("p", { class: "quiet" },
          h("span", {}, whole.look !== "blank" && (!isPartial || whole.incidents > 0) && [isPartial && "at least ", total(whole.incidents, whole.alarmMs)]),
          override || silence ? h("b", {}, orders) : h("span", {}, `${words(verdict)} for ${ago(verdictSinceMs(state))}`)),
        dissent ? h("p", { class: "outvoted" }, h("span", { title: dissent }, dissent)) : h("p", { class: "quiet" }, lastHeard(state.votes)));
    });
  }
}
