// Stands in for the parts of a browser that the modules need: elements, time and requests. Each test gets new ones.

import { beforeEach } from "node:test";

/** An element or a text. Each has a name of its own, so `morph` always replaces it whole. */
globalThis.Node = class {
  nodeName = Symbol();
  childNodes = [];
  attributes = {};
  style = {};
  setAttribute(name, value) {
    this.attributes[name] = value;
  }
  append(...children) {
    for (const child of children) child.siblings = this.childNodes;
    this.childNodes.push(...children);
  }
  replaceWith(...others) {
    for (const other of others) other.siblings = this.siblings;
    this.siblings.splice(this.siblings.indexOf(this), 1, ...others);
  }
  remove() {
    this.replaceWith();
  }
  get lastChild() {
    return this.childNodes.at(-1);
  }
  get textContent() {
    return this.data ?? this.childNodes.map((child) => child.textContent).join("");
  }
};
globalThis.document = {
  createElement: () => new Node(),
  createElementNS: () => new Node(),
  createTextNode: (data) => Object.assign(new Node(), { data }),
};
globalThis.location = new URL("http://page.test/");

let nowMs = 1_800_000_000_000;
const timers = new Set();
function schedule(act, ms, repeats) {
  const timer = { act, ms, repeats, dueMs: nowMs + ms };
  timers.add(timer);
  return timer;
}
Date.now = () => nowMs;
globalThis.setTimeout = (act, ms) => schedule(act, ms, false);
globalThis.setInterval = (act, ms) => schedule(act, ms, true);
globalThis.clearTimeout = (timer) => timers.delete(timer);

/** Moves the clock on without waiting, and runs the timers and promises that become due. */
export async function pass(ms) {
  const endMs = nowMs + ms;
  for (;;) {
    await new Promise(setImmediate);
    const [next] = [...timers].sort((a, b) => a.dueMs - b.dueMs);
    if (!next || next.dueMs > endMs) break;
    nowMs = next.dueMs;
    if (next.repeats) next.dueMs += next.ms;
    else timers.delete(next);
    next.act();
  }
  nowMs = endMs;
}

/** The answers of the service, such as `"GET /v1/me"` → `[200, body]`. Other requests get status 404. */
export const answers = new Map();
/** The requests that the page has sent, oldest first. */
export const requests = [];
globalThis.fetch = async (url, { method = "GET", body: sent }) => {
  requests.push({ url, body: sent && JSON.parse(sent) });
  const [status, body] = answers.get(`${method} ${new URL(url).pathname}`) ?? [404];
  return { status, ok: status < 300, text: async () => JSON.stringify(body) ?? "" };
};

/** The event streams that the page has opened, oldest first. */
export const streams = [];
globalThis.EventSource = class extends EventTarget {
  static CLOSED = 2;
  constructor(url) {
    super();
    this.url = url;
    streams.push(this);
  }
  close() {
    this.readyState = EventSource.CLOSED;
  }
};

beforeEach(() => {
  timers.clear();
  answers.clear();
  streams.length = requests.length = 0;
});
