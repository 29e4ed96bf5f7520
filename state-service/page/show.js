// Builds elements, and formats values for people. Text becomes a text node, never markup.

import { written } from "./names.js";

/** Characters that change how the text around them looks, or that cannot be seen. Joiners are fine: languages need them. */
const DECEPTIVE =
  /[\u0000-\u0008\u000b-\u001f\u007f-\u009f\u00ad\u061c\u180e\u200b\u200e\u200f\u2028-\u202e\u2060-\u2069\ufeff\u034f\u115f\u1160\u2800\u3164\uffa0]/g;
/**
 * Characters that cannot be seen in an object id: all tags, and joiners at its start or end, or beside a Latin letter,
 * an ASCII character, a marked character or another joiner. Elsewhere, joiners are parts of words and emoji.
 */
const UNSEEN =
  /[\u{e0000}-\u{e007f}]|[\u200c\u200d](?=[\0-\x7f‹\u200c\u200d\p{Script=Latin}]|$)|(?<=^|[\0-\x7f›\u200c\u200d\p{Script=Latin}])[\u200c\u200d]/gu;

const mark = (c) => `‹U+${c.codePointAt(0).toString(16).toUpperCase().padStart(4, "0")}›`;

/** The text with deceptive characters made visible, so that they cannot make an object id look like another one. */
export function plain(text) {
  return String(text).replace(DECEPTIVE, mark);
}

/** An object id as people write it, with everything made visible that a browser would not show, or that only looks like a space. */
export function idText(id) {
  return plain(written(id)).replace(/^ | $| (?= )|[^\S ]/g, mark).replace(UNSEEN, mark);
}

const EVENTS = ["oninput", "onclick", "onchange", "onsubmit"];
const READ_BY_PEOPLE = ["title", "aria-label"];

/** Builds an element. Attributes that are null or false are left out, and so are such children. */
export const h = (tag, attributes, ...children) => build(document.createElement(tag), attributes, children);

/** Builds an element of a picture, as `h` does. */
export const svg = (tag, attributes, ...children) => build(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

function build(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes ?? {})) {
    if (EVENTS.includes(name)) element[name] = value;
    // The content security policy allows styles from scripts, but not in attributes.
    else if (name === "style") element.style.cssText = value;
    else if (value === true) element.setAttribute(name, "");
    else if (value != null && value !== false) element.setAttribute(name, READ_BY_PEOPLE.includes(name) ? plain(value) : value);
  }
  const shown = children.flat(4).filter((child) => child != null && child !== false);
  element.append(...shown.map((child) => (child instanceof Node ? child : document.createTextNode(plain(child)))));
  return element;
}

/** Changes `old` to equal `fresh`, and keeps all nodes that can stay. So focus, selection and typed text survive. */
export function morph(old, fresh) {
  if (old.nodeName !== fresh.nodeName || old.dataset?.key !== fresh.dataset?.key) {
    old.replaceWith(fresh);
    return;
  }
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value) continue;
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  for (const event of EVENTS) old[event] = fresh[event];
  if (old.type === "checkbox") [old.checked, old.indeterminate] = [fresh.checked, fresh.indeterminate];
  fill(old, [...fresh.childNodes]);
}

/** Makes `children` the content of an element, as `morph` does. */
export function fill(element, children) {
  children.forEach((child, i) => {
    const old = element.childNodes[i];
    if (old) morph(old, child);
    else element.append(child);
  });
  while (element.childNodes.length > children.length) element.lastChild.remove();
}

/** The time by the clock of the service. Ages are right even if the clock of this computer is wrong. */
export const clock = {
  ahead: 0,
  now: () => Date.now() + clock.ahead,
  set(atMs) {
    const ahead = atMs - Date.now();
    if (Math.abs(ahead - clock.ahead) > 1_000) clock.ahead = Math.abs(ahead) > 1_000 ? ahead : 0;
  },
};

const format = (options) => new Intl.DateTimeFormat("en-GB", options);
const MINUTE = format({ hour: "2-digit", minute: "2-digit" });
const SECOND = format({ hour: "2-digit", minute: "2-digit", second: "2-digit" });
const DAY = format({ day: "numeric", month: "short" });
const YEAR = format({ day: "numeric", month: "short", year: "numeric" });
const FULL = format({ dateStyle: "full", timeStyle: "long" });
const NUMBER = new Intl.NumberFormat("en");
const SMALL = new Intl.NumberFormat("en", { maximumSignificantDigits: 5 });

export const number = (value) => NUMBER.format(value);
/** The unit of the scenario's measurements. Only rates can be added up, and latencies cannot. */
export const unit = { text: "/s", isRate: () => unit.text === "/s" };
/** Is this kind of trouble the cause of a failed probe? Its latency is then not worth showing. @param {?string} [kind] */
export const isCause = (kind) => Boolean(kind) && !unit.isRate();
/** A measurement as the emails show it: `0.85`, `48,000`, `1.5e+300`. @param {number} value */
function measured(value) {
  if (Math.abs(value) >= 1e16) return value.toExponential();
  return Math.abs(value) < 1000 ? SMALL.format(value) : number(Math.round(value));
}
/** A measurement with its unit: `8 ms`, `300/s`. */
export const amount = (value) => `${measured(value)}${/^\p{L}/u.test(unit.text) ? " " : ""}${unit.text}`;
export const count = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;

/**
 * The number of votes for the verdict of a state. Null if the votes of the scenario are not verdicts, but for example
 * severities from 0 to 10. That is the case if the votes have decided, but none of them equals the verdict.
 */
export function agreeing({ votes, verdict, basis }) {
  const found = votes.filter((vote) => vote.verdict === verdict).length;
  return found || basis !== "VOTES" ? found : null;
}

/** A verdict or another name from the API in words: `UNDER_ATTACK` is "under attack". */
export const words = (name) => String(name).replaceAll("_", " ").toLowerCase();
/** A verdict within a sentence. It can be any part of speech, as in “down” or “fails”. */
export const quoted = (verdict) => `“${words(verdict)}”`;

/** A date is valid only within this range. @param {number} ms */
const dateOf = (ms) => new Date(Math.max(-8.64e15, Math.min(ms, 8.64e15)));

/**
 * The local time, up to the minute or second, as `unit` says. If it is not today, the day comes first. Without a
 * `unit`, a time today is shown up to the minute, and any other time only as its day.
 * @param {number} ms @param {"minute" | "second"} [unit]
 */
export function timeText(ms, unit) {
  const date = dateOf(ms);
  const now = new Date();
  const isToday = date.toDateString() === now.toDateString();
  const day = (date.getFullYear() === now.getFullYear() ? DAY : YEAR).format(date);
  const hour = (unit === "second" ? SECOND : MINUTE).format(date);
  return isToday ? hour : unit ? `${day} ${hour}` : day;
}

/** An element with `timeText`. Its tooltip has the full time. @param {number} ms @param {"minute" | "second"} [unit] */
export function time(ms, unit) {
  const date = dateOf(ms);
  const title = `${FULL.format(date)}\n${date.toISOString()}`;
  return h("time", { datetime: date.toISOString(), title }, timeText(ms, unit));
}

/** A duration with its largest unit, or the two largest from an hour on: "12 min", "3 h 5 min". */
export function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1_000));
  const [minutes, hours, days] = [60, 3_600, 86_400].map((unit) => Math.floor(seconds / unit));
  if (days) return hours % 24 ? `${days} d ${hours % 24} h` : `${days} d`;
  if (hours) return minutes % 60 ? `${hours} h ${minutes % 60} min` : `${hours} h`;
  return minutes ? `${minutes} min` : `${seconds} s`;
}

export const ago = (ms) => duration(clock.now() - ms);

/** How a severity looks. The shape says the same as the colour. UNDETERMINED has no severity. */
const LOOKS = {
  CRITICAL: { rank: 0, sign: "▲", look: "critical" },
  WARNING: { rank: 1, sign: "◆", look: "warning" },
  null: { rank: 2, sign: "?", look: "unknown" },
  ROUTINE: { rank: 3, sign: "■", look: "routine" },
  NORMAL: { rank: 4, sign: "●", look: "normal" },
};
export const looks = (severity) => LOOKS[severity] ?? LOOKS.null;

/** The scenario's `routine` verdicts, such as a ban, and the `normal` one that a release sets. */
export const verdictsOf = { routine: [], normal: null };
/** The severity by which a verdict is drawn. In the API, a routine verdict is NORMAL. */
export const shade = (verdict, severity) => (verdictsOf.routine.includes(verdict) ? "ROUTINE" : severity);
/** Is the object of this row in trouble, and silenced? */
export const isInMaintenance = (row) => Boolean(row.condition && row.silence);
/** Has a scenario with these severities any verdict that is an alarm? */
export const canAlarm = (severities) => Object.values(severities).some((severity) => looks(severity).rank < 2);

/** The sign of a severity, followed by text. */
export function badge(severity, ...text) {
  const { sign, look } = looks(severity);
  return h("span", { class: `badge ${look}` }, h("span", { class: "sign", "aria-hidden": "true" }, sign), ...text);
}

/** A button that copies a text. `text` returns it, or a promise of it. */
export function copyButton(text, label = "Copy as text") {
  const onclick = async () => {
    button.textContent = await copy(text).then(() => "✓ Copied", (error) => `✕ Not copied: ${plain(error.message)}`);
    setTimeout(() => (button.textContent = label), 3_000);
  };
  const button = h("button", { type: "button", class: "copy", onclick }, label);
  return button;
}

async function copy(text) {
  const value = await text();
  if (navigator.clipboard) return navigator.clipboard.writeText(value);
  // Without HTTPS, a page can only copy what is selected.
  const field = Object.assign(h("textarea", { class: "unseen" }), { value });
  document.body.append(field);
  field.select();
  const isCopied = document.execCommand("copy");
  field.remove();
  if (!isCopied) throw new Error("the browser does not allow it");
}

/** Texts that the browser keeps. Some browsers are set to let no page store anything; then they last until a reload. */
export const stored = {
  fallback: new Map(),
  get(name) {
    try {
      return localStorage.getItem(name) ?? stored.fallback.get(name);
    } catch {
      return stored.fallback.get(name);
    }
  },
  set(name, value) {
    try {
      localStorage.setItem(name, value);
    } catch {
      stored.fallback.set(name, value);
    }
  },
};

/** An error answer of the API. */
export class Refused extends Error {
  constructor(status, detail) {
    super(detail);
    this.status = status;
  }
}

/**
 * The URL of a path of the API. If the address of the page has a user name and a password, browsers refuse to resolve
 * relative paths, so this leaves them out.
 */
export const api = (path) => new URL(path, location.origin + location.pathname).href;

/** Replaces the rounded rates in a value by the exact ones. @param {string} _key @param {any} value */
function withExactRates(_key, value) {
  if (value?.exact_rate != null) value.rate = value.exact_rate;
  if (value?.exact_peak_rate != null) value.peak_rate = value.exact_peak_rate;
  return value;
}

/** Parses JSON from the API. Its rates are then as the agents sent them. @param {string} text */
export const parse = (text) => JSON.parse(text, text.includes('"exact_') ? withExactRates : undefined);

/** Sends a request to the API. Returns the status and the decoded body, or throws. The API has no redirects. */
export async function ask(path, options) {
  const answer = await fetch(api(path), { cache: "no-store", redirect: "manual", signal: AbortSignal.timeout(15_000), ...options });
  if (answer.type === "opaqueredirect") throw new Refused(401, "your login has expired: reload the page");
  const body = await answer.text().then(parse).catch(() => null);
  if (!answer.ok) throw new Refused(answer.status, body?.detail ?? `the response has status ${answer.status}`);
  if (!body) throw new Refused(502, "the response is incomplete, or not from the service: reload the page");
  return { status: answer.status, body };
}

export const objectPath = (id) => `v1/objects/${encodeURIComponent(id)}`;
export const objectLink = (id, query = "") => `#/objects/${encodeURIComponent(id)}${query}`;
