// "Last night": the incidents of a time span, as a picture, a table and a text.

import { cutId } from "./cut.js";
import { endMs } from "./incidents.js";
import { amount, clock, copyButton, count, duration, fill, h, idText, number, plain, time, words } from "./show.js";
import { Timeline, fit } from "./timeline.js";

const HOUR_MS = 3_600_000;
const SPANS = { "1h": ["1 h", HOUR_MS], "12h": ["12 h", 12 * HOUR_MS], "24h": ["24 h", 24 * HOUR_MS], "7d": ["7 days", 168 * HOUR_MS] };
export const NIGHT_MS = SPANS["12h"][1];
/** Number of rows that are shown at first, and that each click on "Show more" adds. */
const STEP = 100;

/** The times in an address: `span=24h`, or `from` and `until` in ms since 1970. `until` is null if the span ends now. */
export function span({ span, from, until }, nowMs) {
  const [start, end] = [Number(from), Number(until)];
  if (start > 0 && start < end && end < 8e15) return { from: start, until: end };
  const name = Object.hasOwn(SPANS, span ?? "") ? span : "12h";
  return { name, from: nowMs - SPANS[name][1], until: null };
}

const lasted = (one) => duration((endMs(one) ?? clock.now()) - one.began_ms);
const strongest = (a, b) => (b.peak?.rate ?? 0) - (a.peak?.rate ?? 0) || b.began_ms - a.began_ms;
const cause = (one) => one.cause ?? one.peak?.kind;
const peak = (one) => [one.peak?.rate != null && `peak ${amount(one.peak.rate)}`, cause(one)].filter(Boolean).join(" ");
const taker = ({ taken, began_ms }) => taken && `${taken.operator ?? "somebody"} after ${duration(taken.at_ms - began_ms)}`;

/** The totals of incidents: a title, and facts. */
export function summary(incidents) {
  if (!incidents.length) return ["No incidents"];
  const objects = new Set(incidents.map((one) => one.object_id)).size;
  const open = incidents.filter((one) => endMs(one) === null).length;
  const waits = incidents.filter((one) => one.taken).map((one) => one.taken.at_ms - one.began_ms).sort((a, b) => a - b);
  const longest = incidents.reduce((most, one) => Math.max(most, (endMs(one) ?? clock.now()) - one.began_ms), 0);
  return [
    `${count(incidents.length, "incident")} on ${count(objects, "object")}`,
    open ? `${number(open)} not ended` : "all ended",
    `the longest ${duration(longest)}`,
    waits.length ? `${number(waits.length)} acknowledged, half of them within ${duration(waits[(waits.length - 1) >> 1])}` : "none acknowledged",
  ];
}

/** The report as text for a ticket or a chat, the strongest incident first. Its times are in UTC. */
export function report(incidents, from, until, caveat) {
  const utc = (ms) => new Date(ms).toISOString().slice(0, 19).replace("T", " ");
  const line = (one) => [
    `${words(one.verdict)} from ${utc(one.began_ms)}`,
    endMs(one) === null ? `not ended after ${lasted(one)}` : `for ${lasted(one)}`,
    peak(one),
    one.pause_count > 0 && count(one.pause_count, "pause"),
    one.taken ? `acknowledged by ${taker(one)}` : "not acknowledged",
  ].filter(Boolean).join(", ");
  const lines = [...incidents].sort(strongest).map((one) => `- ${idText(one.object_id)}: ${plain(line(one)).replace(/\s/g, " ")}`);
  return [`${utc(from)} to ${utc(until)} UTC: ${summary(incidents).join(", ")}`, ...(caveat ? [caveat] : []), "", ...lines, ""].join("\n");
}

/** Why incidents may be missing; empty if none are. */
export function caveat({ error, isCut }) {
  if (error) return `Only incidents that this page has seen are shown: ${error}`;
  return isCut ? "There are too many incidents, so the oldest are missing. Choose a shorter time." : "";
}

/** A time as the value of a field, which has no time zone. */
export const local = (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60_000).toISOString().slice(0, 16);

export class Night {
  #page;
  #limit = STEP;
  #top = h("div", { class: "report" });
  #table = h("div", { class: "incidents" });
  #timeline;
  #fields;

  constructor(page, element) {
    this.#page = page;
    this.#timeline = new Timeline(page.timelineActs);
    const choose = () => {
      const [from, until] = this.#fields.map((field) => new Date(field.value).getTime());
      if (from < until) page.timelineActs.zoom(from, until);
    };
    this.#fields = ["From", "Until"].map((name) => h("input", { type: "datetime-local", "aria-label": name, onchange: choose }));
    this.spans = h("nav", { class: "switch", "aria-label": "Time span" });
    const print = h("button", { type: "button", onclick: () => window.print() }, "Print");
    const tools = h("div", { class: "tools" }, this.spans, h("span", { class: "times" }, this.#fields[0], "to", this.#fields[1]),
      h("span", { class: "end" }, copyButton(() => this.#text()), print));
    element.append(tools, this.#top, this.#timeline.element, this.#table);
  }

  #chosen() {
    const chosen = span(this.#page.filter, clock.now());
    return { ...chosen, end: chosen.until ?? clock.now(), incidents: this.#page.incidents.between(chosen.from, chosen.until) };
  }

  #text() {
    const { incidents, from, end } = this.#chosen();
    return report(incidents, from, end, caveat(this.#page.incidents));
  }

  render() {
    const { incidents: store, alarms, query, filter } = this.#page;
    const { name, from, until, end, incidents } = this.#chosen();
    store.need(from, until);
    const link = ([span, [text]]) =>
      h("a", { href: `#/night${query({ ...filter, span, from: null, until: null })}`, "aria-current": span === name && "true" }, text);
    fill(this.spans, Object.entries(SPANS).map(link));
    [from, end].forEach((ms, i) => {
      if (!this.#fields.includes(document.activeElement)) this.#fields[i].value = local(ms);
    });
    const isUnknown = !incidents.length && (store.isBusy || store.error);
    const [title, ...facts] = isUnknown ? [store.error ? "The archive cannot be read" : "Reading…"] : summary(incidents);
    fill(this.#top, [
      h("h1", {}, title),
      h("p", { class: "totals" }, h("span", {}, time(from, "minute"), " to ", time(end, "minute")), facts.map((fact) => h("span", {}, fact))),
      h("p", { class: "failed" }, caveat(store)),
    ]);
    const [left, right] = name ? fit(incidents, from, end) : [from, end];
    this.#timeline.render({ incidents, sums: alarms.sums, from: left, until: right, height: 340, empty: isUnknown ? "" : "No incident in this time" });
    fill(this.#table, incidents.length ? this.#rows(incidents.sort(strongest)) : []);
  }

  #rows(incidents) {
    const { query, incidentId } = this.#page;
    const head = (name, text) => h("th", { class: name, scope: "col" }, text);
    const row = (one) => h("tr", { class: one.id === incidentId ? "open" : null },
      h("td", { class: "name" }, h("a", { href: `#/incidents/${encodeURIComponent(one.id)}${query()}` }, cutId(one.object_id)),
        h("span", { class: "brief" }, [cause(one) ?? words(one.verdict), lasted(one), one.taken && `✓ ${one.taken.operator ?? "somebody"}`].filter(Boolean).join(" · "))),
      h("td", { class: "rate" }, one.peak?.rate != null && amount(one.peak.rate)),
      h("td", { class: "kind", translate: "no", title: cause(one) }, cause(one) ?? words(one.verdict)),
      h("td", { class: "since" }, time(one.began_ms, "second")),
      h("td", { class: "lasted" }, lasted(one), endMs(one) === null && h("span", { class: "failed" }, " so far"),
        one.pause_count > 0 && h("span", { class: "quiet" }, `, ${count(one.pause_count, "pause")}`)),
      h("td", { class: "taken" }, taker(one)));
    const showMore = () => {
      this.#limit += STEP;
      this.render();
    };
    return [
      h("table", { class: incidents.some((one) => one.peak?.rate != null) ? null : "no-rates" },
        h("thead", {}, h("tr", {}, head("name", "Object"), head("rate", "Peak"), head("kind", "Cause"), head("since", "Began"), head("lasted", "Lasted"), head("taken", "Acknowledged by"))),
        h("tbody", {}, incidents.slice(0, this.#limit).map(row))),
      h("p", { class: "quiet" }, incidents.length > this.#limit &&
        [`The strongest ${number(this.#limit)} of ${number(incidents.length)}. `, h("button", { type: "button", onclick: showMore }, "Show more")]),
    ];
  }
}
