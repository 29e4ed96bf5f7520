// What an operator can do with objects: acknowledge, silence, set a verdict, end these again, and undo all of that.

import { readBan, releaseCommand } from "./bans.js";
import { ask, canAlarm, clock, count, fill, h, idText, stored, verdictsOf, words } from "./show.js";

/** Maximum number of objects in one request. */
const AT_ONCE = 1_000;

/** `what` is the field of a state that the act sets. `set` and `clear` are the actions of the API. */
const ACTS = {
  acknowledge: { label: "Acknowledge", done: "acknowledged", what: "acknowledgement", set: "ACKNOWLEDGE", clear: "CLEAR_ACKNOWLEDGEMENT", end: "" },
  silence: { label: "Silence", done: "silenced", what: "silence", set: "SILENCE", clear: "CLEAR_SILENCE", end: "1h" },
  override: { label: "Override", done: "set", what: "override", set: "SET_STATE", clear: "CLEAR_OVERRIDE", end: "1h" },
};
/** A release is an override whose verdict and end the page chooses. For a held alarm, the service keeps no override. */
const CHOICES = { release: { ...ACTS.override, label: "Release", done: "released", end: "" }, ...ACTS };
export const ENDS = { "15m": "for 15 min", "1h": "for 1 h", "2h": "for 2 h", "8h": "for 8 h", "1d": "for 1 day", "7d": "for 7 days" };

/**
 * Writes that are running or have failed, by object id: `{isBusy}` or `{what, error, repeat}`. `repeat` sends the write
 * again.
 */
export const attempts = new Map();

/** Forgets a failed write after its object has changed. Its error is about the past, and repeating it may be wrong now. */
export function objectChanged(id) {
  if (attempts.get(id)?.error) attempts.delete(id);
}

/**
 * `me` is the answer of GET /v1/me: the operator's name and roles. `last` is the result of the last act: its `text`, its
 * time `atMs`, and `undo` if it can be undone. main.js adds three functions: `changed` draws the page again, `say` tells
 * screen readers something, and `acted` is called after each act.
 */
export const operator = { me: null, last: null };

export const mayOperate = () => operator.me?.roles?.includes("operate") ?? true;

const typedName = () => stored.get("operator");

/**
 * The operator's name for a write: null if the service knows it from the login, undefined if the dialog is cancelled.
 */
export async function name() {
  return operator.me?.name ? null : typedName() || (await askName());
}

/** Asks for the operator's name, and keeps it in this browser. */
function askName() {
  let resolve;
  const promise = new Promise((given) => (resolve = given));
  const input = h("input", {
    name: "operator", value: typedName(), required: true, maxlength: "100", autocomplete: "name", autofocus: true,
  });
  const dialog = h(
    "dialog", {},
    h("form", {
      onsubmit(event) {
        event.preventDefault();
        const given = input.value.trim();
        if (!given) return;
        stored.set("operator", given);
        resolve(given);
        dialog.close();
      },
    }, h("label", {}, "Your name, so that others see who is handling it", input), h("button", {}, "Go on"),
    h("button", { type: "button", onclick: () => dialog.close() }, "Cancel")),
  );
  dialog.addEventListener("close", () => {
    dialog.remove();
    resolve(undefined);
  });
  document.body.append(dialog);
  dialog.showModal();
  input.select();
  return promise;
}

/** Shows the operator's name. A name that was typed here has a button to change it. */
function writer() {
  const { me } = operator;
  const name = me?.name ?? typedName();
  if (!name || !mayOperate()) return [];
  const change = h("button", { type: "button", onclick: () => askName().then(operator.changed) }, "Change");
  return [document.createTextNode("as "), h("bdi", { translate: "no" }, name), ...(me?.name ? [] : [document.createTextNode(" "), change])];
}

/**
 * Sends one order for many objects, to the scenario at `url`. Returns a result for each, with `error` unless it was applied or
 * skipped.
 */
async function send(ids, order, url = "") {
  const results = [];
  for (let from = 0; from < ids.length; from += AT_ONCE) {
    const objects = ids.slice(from, from + AT_ONCE);
    const undo = order.undo && { ...order.undo, set_at_ms: Object.fromEntries(objects.map((id) => [id, order.undo.set_at_ms.get(id)])) };
    const incidents = order.incidents && Object.fromEntries(objects.map((id) => [id, order.incidents.get(id)]));
    const request = { method: "PATCH", headers: { "content-type": "application/json" }, body: JSON.stringify({ ...order, undo, incidents, objects }) };
    try {
      const { body } = await ask(`${url}v1/objects?wait=10s`, { ...request, signal: AbortSignal.timeout(30_000) });
      results.push(...body.results);
    } catch ({ status = 504, message, name }) {
      const detail = ["TypeError", "TimeoutError"].includes(name) ? "no response; it may still be applied" : message;
      results.push(...objects.map((object_id) => ({ object_id, status, detail })));
    }
  }
  return results.map(({ object_id: id, status, detail, before, issued_at_ms }) => {
    const errors = { 200: null, 409: null, 202: "stored, but not applied within 10 s", 403: `not allowed: ${detail}` };
    const error = status in errors ? errors[status] : detail;
    const isEnd = order.action.startsWith("CLEAR_");
    const isSkipped = status === 409 || (status === 200 && isEnd && !before);
    return { id, before, error, isSkipped, isOvertaken: status === 412, setAtMs: isEnd ? null : issued_at_ms };
  });
}

/** Releases each ban for as long as its votes last. Returns results like `send`. */
async function release(ids, { operator, note }) {
  const [results, commands] = [[], new Map()];
  let error = null;
  for (const id of ids) {
    // The ban is read now, because agents may have prolonged it. After a failure, the other reads would only wait in vain.
    const ban = !error && (await readBan(id).catch(({ message }) => void (error = `cannot read its end: ${message}`)));
    const key = ban && JSON.stringify(releaseCommand(ban, verdictsOf.normal, note, clock.now()));
    if (ban) commands.set(key, [...(commands.get(key) ?? []), id]);
    else results.push({ id, error, isSkipped: true });
  }
  for (const [key, some] of commands) results.push(...(await send(some, { ...JSON.parse(key), operator })));
  return results;
}

/** The `expires_in` that gives back an act without a fixed end. */
const openEnd = (act) => (act.verdict && !act.ends_with_incident ? "never" : null);

/**
 * The orders that give objects back what they had before an act, each with its `ids`. `results` are those of the objects
 * that the act has changed. `kind` is an entry of `ACTS`. The service applies an order only if nobody has acted since.
 */
export function reversal(kind, results, by) {
  const orders = new Map();
  for (const { id, before, setAtMs } of results) {
    const leftMs = before?.expires_at_ms == null ? null : before.expires_at_ms - clock.now();
    const order = before && !(leftMs !== null && leftMs <= 0)
      ? {
        action: kind.set, verdict: before.verdict, operator: by, note: before.note, undo: { restores: before.operator },
        expires_in: leftMs ? `${Math.ceil(leftMs / 1_000)}s` : openEnd(before),
      }
      : { action: kind.clear, operator: by, undo: { restores: null } };
    const key = JSON.stringify(order);
    if (!orders.has(key)) orders.set(key, { order: { ...order, undo: { ...order.undo, set_at_ms: new Map() } }, ids: [] });
    orders.get(key).ids.push(id);
    orders.get(key).order.undo.set_at_ms.set(id, setAtMs);
  }
  return [...orders.values()];
}

/** Shows and says the result of an act. */
export function tell(text, results, undo, isFailed = false) {
  const failed = results.filter((one) => one.error);
  const all = [text, failed.length > 0 && `${count(failed.length, "object")} failed: ${failed[0].error}`].filter(Boolean).join(", ");
  operator.last = all ? { text: all, isFailed: isFailed || failed.length > 0, undo, atMs: Date.now() } : null;
  operator.say(all);
  operator.acted();
}

async function undo(kind, written, by, url) {
  operator.last = { text: "Undoing…", atMs: Date.now() };
  operator.changed();
  const results = [];
  for (const { order, ids } of reversal(kind, written, by)) results.push(...(await send(ids, order, url)));
  const undone = results.filter((one) => !one.error);
  const overtaken = results.filter((one) => one.isOvertaken);
  const failed = results.filter((one) => one.error && !one.isOvertaken);
  const failedIds = new Set(failed.map(({ id }) => id));
  const text = [
    undone.length > 0 && `✓ Undone for ${count(undone.length, "object")}`,
    overtaken.length > 0 && `✕ Not undone for ${overtaken.length > 1 ? `${count(overtaken.length, "object")}, such as ` : ""}${idText(overtaken[0].id)}: ${overtaken[0].error}`,
  ].filter(Boolean).join(", ");
  tell(text, failed, failed.length ? () => undo(kind, written.filter(({ id }) => failedIds.has(id)), by, url) : null, overtaken.length > 0);
}

/** Ends the silence or the override of an object in the scenario at `url`. */
export async function endIn(url, id, what) {
  const by = await name();
  if (by === undefined) return;
  const kind = Object.values(ACTS).find((one) => one.what === what);
  const results = await send([id], { action: kind.clear, operator: by }, url);
  const [{ error, isSkipped }] = results;
  const text = isSkipped ? `The ${what} had already ended` : `✓ The ${what} has ended`;
  tell(!error && text, results, error || isSkipped ? null : () => undo(kind, results, by, url));
}

/**
 * Does the same with several objects. `act` is a key of `CHOICES`, or `end` to end their `fields.what`. Objects that are
 * already acknowledged are skipped when acknowledging, unless `fields.replaces` is set. With `fields.isHeld`, a release
 * ends held alarms instead of bans, which cannot be undone. An object in `fields.incidents` must still have that incident.
 *
 * Returns the ids that did not fail; null if the operator did not give a name.
 */
export async function perform(ids, act, fields = {}) {
  const by = await name();
  if (by === undefined) return null;
  const isEnd = act === "end";
  const kind = CHOICES[act] ?? Object.values(ACTS).find(({ what }) => what === fields.what);
  const endsHold = act === "release" && fields.isHeld;
  const order = isEnd ? { action: kind.clear, operator: by } : {
    action: kind.set, operator: by, note: fields.note || null, expires_in: fields.end || null, take_over: fields.replaces, incidents: fields.incidents,
    verdict: act === "override" ? fields.verdict : endsHold ? verdictsOf.normal : null,
  };
  const idle = ids.filter((id) => !attempts.get(id)?.isBusy);
  for (const id of idle) attempts.set(id, { isBusy: true });
  operator.changed();
  const results = await (act === "release" && !endsHold ? release : send)(idle, order);
  const what = { override: `Set to ${words(fields.verdict)}`, end: `End the ${fields.what}` }[act] ?? kind.label;
  for (const { id, error } of results) {
    if (error) attempts.set(id, { what, error, repeat: () => perform([id], act, fields) });
    else attempts.delete(id);
  }
  const handled = results.filter((one) => !one.error);
  const written = handled.filter((one) => !one.isSkipped);
  const skipped = handled.length - written.length;
  const text = [
    written.length > 0 && (isEnd ? `✓ ${count(written.length, kind.what)} ended` : `✓ ${count(written.length, "object")} ${kind.done}`),
    skipped > 0 && `${count(skipped, "object")} skipped: already ${isEnd ? "ended" : kind.done}`,
  ].filter(Boolean).join(", ");
  tell(text, results, written.length && !endsHold ? () => undo(kind, written, by) : null);
  return handled.map(({ id }) => id);
}

/** Buttons that end the acknowledgements, silences and overrides of these rows. */
export function endButtons(rows) {
  return Object.values(ACTS).flatMap(({ what }) => {
    const ids = rows.filter((row) => row[what]).map((row) => row.id);
    return ids.length ? [h("button", { type: "button", onclick: () => perform(ids, "end", { what }) }, `End ${count(ids.length, what)}`)] : [];
  });
}

/** The form for one or several objects. It stays the same element, so nothing typed is lost while its incident lasts. */
export class Form {
  #ids;
  #page;
  #act = null;
  /** The act that the operator has chosen, or has begun to type a reason for. While it is not possible, the button is disabled. */
  #wanted = null;
  #isBusy = false;
  #labels;
  /** Have all its objects a routine verdict? The owner of the form sets this. */
  isRoutine = false;
  /** The id of each object's incident, or null, as the operator sees it. The owner sets this, too. */
  incidents = new Map();
  /** Have all of them, and has one of them, a held alarm? The owner sets these, too. */
  isHeld = false;
  hasHeld = false;
  /** Is its object one that the service does not have? The owner sets this, too. */
  isUnknown = false;
  /** Who has acknowledged its only object. The owner sets this, too. */
  holder = null;
  #dismisses = false;

  /** `ids` returns the ids of the selected objects. */
  constructor(page, ids) {
    this.#page = page;
    this.#ids = ids;
    const choose = (act) => h("label", {}, h("input", { type: "radio", name: "act", value: act, onchange: () => this.choose(act) }), CHOICES[act].label);
    this.#labels = new Map(Object.keys(CHOICES).map((act) => [act, choose(act)]));
    this.verdict = h("select", { name: "verdict", "aria-label": "Verdict", onchange: () => this.render() });
    this.note = h("input", { name: "note", placeholder: "Reason", "aria-label": "Reason", autocomplete: "off", maxlength: "2000" });
    this.note.addEventListener("input", () => (this.#wanted ??= this.#act));
    this.end = h("select", { name: "end", "aria-label": "How long" });
    this.button = h("button", { class: "go" });
    this.by = h("p", { class: "by" });
    this.output = h("output", {});
    this.element = h(
      "form", { class: "act", onsubmit: (event) => this.#submit(event) },
      h("div", { class: "choice", role: "radiogroup", "aria-label": "What to do" }, [...this.#labels.values()], this.by),
      h("div", { class: "fields" }, this.verdict, this.note, this.end, this.button), this.output,
    );
    this.render();
  }

  /** Returns whether this act is possible. */
  choose(act) {
    if (!this.#offered()[act]) return false;
    [this.#wanted, this.#act] = [act, null];
    this.render();
    return true;
  }

  /** Forgets what was chosen and typed. */
  reset() {
    [this.#wanted, this.#act] = [null, null];
    this.note.value = "";
    this.verdict.selectedIndex = 0;
  }

  /** For each act, whether it is possible. */
  #offered() {
    const { summary } = this.#page;
    if (this.isUnknown) return { override: true };
    return { release: this.isRoutine || this.isHeld, acknowledge: !this.isRoutine && (!summary || canAlarm(summary.severities)), silence: true, override: true };
  }

  #show(act) {
    this.#act = act;
    this.element.elements.act.value = act;
    const ends = {
      ...(act === "acknowledge" && { "": "until the incident is over" }), ...(this.#dismisses && { "": "until the agents recover" }),
      ...(act === "override" && { never: "until it is ended" }), ...ENDS,
    };
    this.end.replaceChildren(...Object.entries(ends).map(([value, text]) => h("option", { value }, text)));
    this.end.value = this.#dismisses ? "" : CHOICES[act].end;
    this.end.hidden = act === "release";
  }

  /** Shows the current number of objects, and why the last attempt has failed. */
  render() {
    const { summary } = this.#page;
    const offered = this.#offered();
    for (const [act, label] of this.#labels) label.hidden = !offered[act] && act !== this.#wanted;
    // The release of a held alarm cannot be undone, so it is never the default.
    const act = this.#wanted ?? Object.keys(offered).find((one) => offered[one] && !(one === "release" && this.isHeld));
    const verdicts = Object.entries(this.#page.summary?.severities ?? {}).filter(([, severity]) => severity);
    const chosen = this.verdict.value;
    fill(this.verdict, verdicts.map(([verdict]) => h("option", { value: verdict }, words(verdict))));
    if (chosen) this.verdict.value = chosen;
    const hasIncident = this.incidents.values().some(Boolean);
    const dismisses = act === "override" && hasIncident && !this.hasHeld && summary?.severities[this.verdict.value] === "NORMAL";
    const isChanged = act !== this.#act || dismisses !== this.#dismisses;
    this.#dismisses = dismisses;
    if (isChanged) this.#show(act);
    this.verdict.hidden = this.#act !== "override";
    const ids = this.#ids();
    const many = ids.length > 1 ? ` ${count(ids.length, "object")}` : "";
    const takesOver = this.#act === "acknowledge" && this.holder && this.holder !== (operator.me?.name ?? typedName());
    const label = this.#act === "override" ? `Set${many} to ${words(this.verdict.value)}` : takesOver ? "Take over" : `${CHOICES[this.#act].label}${many}`;
    this.button.textContent = this.#isBusy ? "Sending…" : label;
    this.button.disabled = this.#isBusy || !mayOperate() || !ids.length || !offered[act];
    this.button.title = mayOperate() ? "" : "You may only read";
    fill(this.by, writer());
    const failed = ids.filter((id) => attempts.get(id)?.error);
    const reasons = failed.slice(0, 5).map((id) => {
      const { what, error } = attempts.get(id);
      return h("li", {}, ids.length > 1 && [h("bdi", {}, idText(id)), ": "], `${what}: ${error}`);
    });
    const title = ids.length > 1 ? `✕ Failed for ${failed.length} of ${ids.length}` : "✕ Failed";
    fill(this.output, failed.length ? [h("div", { class: "failed" }, title, h("ul", {}, reasons))] : []);
  }

  async #submit(event) {
    event.preventDefault();
    if (this.#isBusy || !this.#offered()[this.#act]) return;
    const ids = this.#ids();
    const note = this.note.value.trim();
    const fields = { note, end: this.end.value, verdict: this.verdict.value, replaces: Boolean(this.holder), isHeld: this.isHeld, incidents: this.incidents };
    this.#isBusy = true;
    const handled = await perform(ids, this.#act, fields);
    this.#isBusy = false;
    if (handled) this.onDone?.(handled);
    if (handled?.length === ids.length && this.note.value.trim() === note) this.reset();
    this.render();
    this.#page.changed();
  }
}
