// The silences and overrides of all scenarios: their list, and their numbers for the headline.

import { endIn, mayOperate } from "./acts.js";
import { orderedBy } from "./agents.js";
import { commandEach, planMaintenance } from "./maintenance.js";
import { Poll } from "./poll.js";
import { ask, clock, count, duration, fill, h, idText, objectLink, time, words } from "./show.js";

/**
 * @import {Order} from "./agents.js"
 * @import {Installation, Scenario} from "./scenarios.js"
 * @typedef {Order & {id: string, objects: string[], starts_at_ms: number, expires_at_ms: number, incomplete: boolean}} PatternSilence
 * @typedef {{object_id: string, silence?: Order, override?: Order & {verdict: string, ends_with_incident: boolean}}} Entry
 * @typedef {{silences?: PatternSilence[], objects: Entry[], next?: string}} List an answer of GET /v1/silences or /v1/overrides
 * @typedef {ReturnType<typeof merge>} Merged
 */

const READ_MS = 10_000;
const PAGE_SIZE = 100;

/** @param {string} path @param {number} pages @returns {Promise<List>} */
async function readList(path, pages) {
  const { body: list } = await ask(`${path}?limit=${PAGE_SIZE}`);
  for (let page = 1; page < pages && list.next; page++) {
    const { body } = await ask(`${path}?limit=${PAGE_SIZE}&after=${encodeURIComponent(list.next)}`);
    Object.assign(list, { objects: [...list.objects, ...body.objects], next: body.next });
  }
  return list;
}

/**
 * Merges the lists of all scenarios. A silence for patterns that is the same in several of them is listed once.
 * @param {{scenario: Scenario, value?: Record<"silences" | "overrides", List>, error?: string}[]} results
 */
export function merge(results) {
  /** @type {Map<string, PatternSilence & {scenarios: Scenario[]}>} */
  const patterns = new Map();
  for (const { scenario, value } of results) {
    for (const one of value?.silences.silences ?? []) {
      // Each scenario gives a silence without a start its own time of arrival.
      const key = JSON.stringify([one.id, one.objects, one.expires_at_ms, isPlanned(one) && one.starts_at_ms]);
      const { scenarios = [], incomplete = false } = patterns.get(key) ?? {};
      patterns.set(key, { ...one, incomplete: incomplete || one.incomplete, scenarios: [...scenarios, scenario] });
    }
  }
  /** @param {"silences" | "overrides"} list */
  const entries = (list) => ({
    objects: results.flatMap(({ scenario, value }) => value?.[list].objects.map((one) => ({ ...one, scenario })) ?? []),
    hasMore: results.some(({ value }) => value?.[list].next),
  });
  return {
    patterns: [...patterns.values()].sort((a, b) => a.starts_at_ms - b.starts_at_ms),
    silences: entries("silences"),
    overrides: entries("overrides"),
    failed: results.filter((one) => one.error),
  };
}

/** @param {PatternSilence} silence */
const isPlanned = (silence) => silence.starts_at_ms > clock.now();

/** Does the silence in a state come from one of these? Then it cannot be ended for one object. @param {?Order} own @param {PatternSilence[]} patterns */
export const isFromPattern = (own, patterns = []) =>
  patterns.some((one) => !isPlanned(one) && one.expires_at_ms === own?.expires_at_ms && one.operator === own.operator);

/** What the headline says, such as "3 silences" and "1 override". @param {Merged} [merged] */
export function mentions(merged) {
  if (!merged) return [];
  const { patterns, silences, overrides, failed } = merged;
  const planned = patterns.filter(isPlanned).length;
  /** @param {number} n @param {string} what */
  const some = (n, what, hasMore = false) => n > 0 && `${hasMore ? "over " : ""}${count(n, what)}`;
  return [
    some(patterns.length - planned + silences.objects.length, "silence", silences.hasMore),
    some(planned, "planned silence"),
    some(patterns.filter((one) => one.incomplete).length, "incomplete silence"),
    some(overrides.objects.length, "override", overrides.hasMore),
    // The headline already names a scenario that cannot be read at all.
    failed.some(({ scenario }) => !scenario.error) && "Silences cannot be read",
  ].filter(Boolean);
}

/** Who has set a silence for patterns, why, and for which time. @param {PatternSilence} silence */
export const describeSilence = (silence) => isPlanned(silence)
  ? [...orderedBy("Silence planned", { ...silence, expires_at_ms: null }), ", from ", time(silence.starts_at_ms, "minute"), " until ", time(silence.expires_at_ms, "minute")]
  : orderedBy("Silenced", silence);

/** @extends {Poll<Merged>} */
export class Silences extends Poll {
  /** How many pages of each list are read. */
  pages = 1;

  /** @param {Installation} installation @param {() => void} changed */
  constructor(installation, changed) {
    /** @param {string} url */
    const read = async (url) => ({ silences: await readList(`${url}v1/silences`, this.pages), overrides: await readList(`${url}v1/overrides`, this.pages) });
    super(() => installation.readEach(read).then(merge), READ_MS, changed);
  }
}

/** @param {string} label @param {string} about @param {() => unknown} onclick */
const button = (label, about, onclick) => mayOperate() && h("button", { type: "button", "data-key": label, "aria-label": `${label} ${about}`, onclick }, label);

/** @param {string} text @param {string} href */
const nameLink = (text, href) => h("a", { href }, h("bdi", { dir: "ltr", translate: "no" }, idText(text)));

/** @param {Merged["patterns"][number]} silence @param {Scenario[]} all @param {Scenario[]} unread these may have it, too */
function patternItem(silence, all, unread) {
  const { id, objects, note, scenarios, starts_at_ms, expires_at_ms, incomplete } = silence;
  const path = `v1/silences/${encodeURIComponent(id)}`;
  const send = () => commandEach(scenarios, path, {
    objects, note, ends_at: new Date(expires_at_ms).toISOString(), ...(isPlanned(silence) && { starts_at: new Date(starts_at_ms).toISOString() }),
  }, "The silence is set");
  const end = () => commandEach([...scenarios, ...unread], path, null, "The silence has ended", send);
  const where = all.length > 1 && (scenarios.length === all.length ? " · all scenarios" : ` · only in ${scenarios.map((one) => one.name).join(", ")}`);
  const { url } = scenarios.find((one) => one.current) ?? scenarios[0];
  return h("li", { "data-key": id },
    h("div", { class: "title" }, h("p", { class: "covered" }, objects.map((find) => nameLink(find, `${url}#/?${new URLSearchParams({ find })}`))),
      button(isPlanned(silence) ? "Cancel" : "End", `the silence of ${objects[0]}`, end)),
    h("p", {}, describeSilence(silence)),
    h("p", { class: "quiet" }, isPlanned(silence) ? `Starts in ${duration(starts_at_ms - clock.now())}` : `Ends in ${duration(expires_at_ms - clock.now())}`, where),
    incomplete && h("p", { class: "failed" }, "Some partitions do not have this silence. ", button("Send again", objects[0], send)));
}

/** @param {Entry & {scenario: Scenario}} entry */
function objectItem({ object_id: id, scenario, silence, override }) {
  const what = override ? "override" : "silence";
  const order = /** @type {Order} */ (override ?? silence);
  return h("li", { "data-key": `${scenario.name} ${id}` },
    h("div", { class: "title" }, h("p", { class: "covered" }, nameLink(id, scenario.url + objectLink(id))),
      button("End", `the ${what} of ${id}`, () => endIn(scenario.url, id, what))),
    h("p", {}, orderedBy(override ? `Set to ${words(override.verdict)}` : "Silenced", order)),
    h("p", { class: "quiet" }, order.expires_at_ms ? `Ends in ${duration(order.expires_at_ms - clock.now())}` : override?.ends_with_incident ? "Ends with its incident, or with another alarm" : "No end", scenario.name && ` · ${scenario.name}`));
}

export class SilencesView {
  #page;
  #element = h("div", { class: "silences" });

  /** @param {{query: () => string, installation: Installation, silences: Silences}} page */
  constructor(page) {
    this.#page = page;
    this.elements = [this.#element];
    this.render();
    page.silences.refresh();
  }

  close() {
    this.#page.silences.pages = 1;
  }

  render() {
    const { query, installation, silences: poll } = this.#page;
    const title = h("div", { class: "title" }, h("h1", {}, "Silences"),
      mayOperate() && h("button", { type: "button", class: "go", disabled: !installation.isListed, onclick: () => planMaintenance(installation, []) }, "Plan maintenance"),
      h("a", { class: "close", href: `#/${query()}`, "aria-label": "Close", title: "Close  Esc" }, "✕"));
    if (!poll.value) return fill(this.#element, [title, h("p", {}, "Reading…")]);
    const { patterns, silences, overrides, failed } = poll.value;
    const showMore = () => {
      poll.pages += 1;
      poll.refresh();
    };
    /** @param {string} label @param {unknown[]} items */
    const section = (label, items, hasMore = false) => h("section", { "aria-label": label }, h("h2", {}, label),
      items.length ? h("ul", {}, items) : h("p", { class: "quiet" }, failed.length ? "None known." : "None."),
      hasMore && h("button", { type: "button", onclick: showMore }, "Show more"));
    /** @param {boolean} planned */
    const items = (planned) => patterns.filter((one) => isPlanned(one) === planned).map((one) => patternItem(one, installation.all, failed.map(({ scenario }) => scenario)));
    fill(this.#element, [
      title,
      h("div", {}, failed.map(({ scenario, error }) => h("p", { class: "failed" }, `Cannot read those of ${scenario.name || "this scenario"}: ${error}`))),
      section("Active", [...items(false), ...silences.objects.map(objectItem)], silences.hasMore),
      section("Planned", items(true)),
      section("Overrides", overrides.objects.map(objectItem), overrides.hasMore),
    ]);
  }
}
