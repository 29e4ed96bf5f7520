// What an operator can do with objects: acknowledge, silence, set a verdict, and end these again.

import { Refused, ask, count, fill, h, idText, objectPath, words } from "./show.js";

/** Requests at the same time. A browser opens at most six connections to a server, and the watch needs one. */
const AT_ONCE = 4;

const ACTS = {
  acknowledge: { label: "Acknowledge", done: "acknowledged", path: "/acknowledgement", end: "" },
  silence: { label: "Silence", done: "silenced", path: "/silence", end: "1h" },
  override: { label: "Override", done: "set", path: "", end: "1h" },
  end: { label: "End", done: "ended" },
};
const ENDS = { "15m": "for 15 min", "1h": "for 1 h", "2h": "for 2 h", "8h": "for 8 h", "1d": "for 1 day", "7d": "for 7 days" };

/**
 * Writes that are running or have failed, by object id: `{isBusy}` or `{what, error, isUncertain, repeat, version}`.
 * `repeat` sends the write again. When the object changes, `repeat` becomes null, and `version` the new version of the
 * object.
 */
export const attempts = new Map();

/**
 * Updates a failed write after its object has changed. The page no longer offers to repeat the write, because it may be
 * wrong for the new state. The page forgets the write after another change, or if the write may have been applied.
 * Several parts of the page report the same change, so this compares `version`.
 */
export function objectChanged(id, version) {
  const attempt = attempts.get(id);
  if (!attempt?.error || attempt.version === version) return;
  if (attempt.repeat && !attempt.isUncertain) attempts.set(id, { ...attempt, repeat: null, version });
  else attempts.delete(id);
}

/**
 * `me` is the answer of GET /v1/me: the operator's name and roles. main.js adds two functions: `changed` draws the page
 * again, and `say` tells screen readers something.
 */
export const operator = { me: null };

export const mayOperate = () => operator.me?.roles?.includes("operate") ?? true;

/** The name that was typed last. Some browsers are set to let no page store it. */
let typed;
function typedName() {
  try {
    return localStorage.operator ?? typed;
  } catch {
    return typed;
  }
}
function keepName(name) {
  typed = name;
  try {
    localStorage.operator = name;
  } catch {
    // The name is asked for again after the page is reloaded.
  }
}

/**
 * The operator's name for a write: null if the service knows it from the login, undefined if the dialog is cancelled.
 */
async function name() {
  return operator.me?.name ? null : typedName() || (await askName());
}

/** Asks for the operator's name, and keeps it in this browser. */
function askName() {
  const { promise, resolve } = Promise.withResolvers();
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
        keepName(given);
        resolve(given);
        dialog.close();
      },
    }, h("label", {}, "Your name, so that others see who takes care", input), h("button", {}, "Go on"),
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
  return [document.createTextNode("as "), h("bdi", {}, name), ...(me?.name ? [] : [document.createTextNode(" "), change])];
}

/** An error after which the write may still be applied. */
class Uncertain extends Error {}

/** Sends one write, and returns when it is applied. Throws if it is not. */
async function write(id, act, { note, end, verdict, what }, by) {
  const body = { operator: by ?? undefined, note: note || undefined, expires_in: end || undefined };
  if (act === "override") body.verdict = verdict;
  const query = new URLSearchParams({ wait: "5s" });
  if (act === "end" && by) query.set("operator", by);
  const path = act === "end" ? `/${what}` : ACTS[act].path;
  const options =
    act === "end"
      ? { method: "DELETE" }
      : { method: "PUT", headers: { "content-type": "application/json" }, body: JSON.stringify(body) };
  try {
    const { body } = await ask(`${objectPath(id)}${path}?${query}`, options);
    if (!body.applied) throw new Uncertain("stored, but not applied within 5 s");
  } catch (error) {
    if (error instanceof TypeError || error.name === "TimeoutError") {
      throw new Uncertain("no answer; it may still be applied", { cause: error });
    }
    if (error.status >= 500) throw new Uncertain(error.message, { cause: error });
    throw error instanceof Refused && error.status === 403 ? new Error(`not allowed: ${error.message}`) : error;
  }
}

/** Has somebody acknowledged the object by now? If it cannot be read, the write says why. */
const isTaken = (id) => ask(objectPath(id)).then(({ body }) => body.acknowledgement, () => null);

/**
 * Sends the same write for several objects. `act` is a key of `ACTS`. Objects that are already acknowledged are skipped
 * when acknowledging, unless `fields.replaces` is set. `progress` is called with the number of finished writes.
 *
 * Returns the ids that did not fail, and a sentence about them; null if the operator did not give a name.
 */
export async function perform(ids, act, fields = {}, progress = () => {}) {
  const by = await name();
  if (by === undefined) return null;
  const idle = ids.filter((id) => !attempts.get(id)?.isBusy);
  const what = { override: `Set to ${words(fields.verdict)}`, end: `End the ${fields.what}` }[act] ?? ACTS[act].label;
  const left = [...idle];
  const written = [];
  const skipped = [];
  let error;
  let finished = 0;
  for (const id of idle) attempts.set(id, { isBusy: true });
  const work = async () => {
    for (let id = left.shift(); id !== undefined; id = left.shift()) {
      try {
        if (act === "acknowledge" && !fields.replaces && (await isTaken(id))) skipped.push(id);
        else {
          await write(id, act, fields, by);
          written.push(id);
        }
        attempts.delete(id);
      } catch (caught) {
        error = caught.message;
        const isUncertain = caught instanceof Uncertain;
        attempts.set(id, { what, error, isUncertain, repeat: () => perform([id], act, fields) });
      }
      finished += 1;
      progress(finished);
      operator.changed();
    }
  };
  operator.changed();
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  const text = [
    written.length > 0 && `✓ ${count(written.length, "object")} ${ACTS[act].done}`,
    skipped.length > 0 && `${count(skipped.length, "object")} skipped: already acknowledged`,
  ].filter(Boolean).join(", ");
  operator.say([text, error && `${count(idle.length - written.length - skipped.length, "object")} failed: ${error}`].filter(Boolean).join(", "));
  return { handled: [...written, ...skipped], text };
}

/** The form for one or several objects. It stays the same element, so nothing typed is lost. */
export class Form {
  #ids;
  #page;
  #act = "acknowledge";
  #isBusy = false;
  /** `#result` is the result of the last attempt. `#about` has the ids that were selected at that time. */
  #result = "";
  #about = "";
  #replaces;

  /**
   * `ids` returns the ids of the selected objects. With `replaces`, objects that are already acknowledged can be
   * acknowledged again.
   */
  constructor(page, ids, replaces = false) {
    this.#page = page;
    this.#ids = ids;
    this.#replaces = replaces;
    const choose = (act) => h("label", {}, h("input", { type: "radio", name: "act", value: act, onchange: () => this.choose(act) }), ACTS[act].label);
    this.verdict = h("select", { name: "verdict", "aria-label": "Verdict", onchange: () => this.render() });
    this.what = h(
      "select", { name: "what", "aria-label": "What to end" },
      ["acknowledgement", "silence", "override"].map((what) => h("option", { value: what }, `the ${what}`)),
    );
    this.note = h("input", { name: "note", placeholder: "Reason", "aria-label": "Reason", autocomplete: "off", maxlength: "2000" });
    this.end = h("select", { name: "end", "aria-label": "How long" });
    this.button = h("button", { class: "go" });
    this.by = h("p", { class: "quiet" });
    this.output = h("output", {});
    this.element = h(
      "form", { class: "act", onsubmit: (event) => this.#submit(event) },
      h("div", { class: "choice", role: "radiogroup", "aria-label": "What to do" }, Object.keys(ACTS).map(choose)),
      h("div", { class: "fields" }, this.verdict, this.what, this.note, this.end, this.button), this.by, this.output,
    );
    this.choose(this.#act);
  }

  choose(act) {
    this.#act = act;
    this.element.elements.act.value = act;
    const open = { acknowledge: "until the incident is over", override: "until it is ended" }[act];
    const ends = Object.entries(ENDS).map(([value, text]) => h("option", { value }, text));
    this.end.replaceChildren(...(open ? [h("option", { value: "" }, open)] : []), ...ends);
    this.end.value = ACTS[act].end ?? "";
    this.render();
  }

  /** Removes the result of the last attempt. */
  forget() {
    if (!this.#isBusy) this.#result = "";
  }

  /** Shows the current number of objects, and what became of the last attempt. */
  render() {
    const verdicts = Object.entries(this.#page.summary?.severities ?? {}).filter(([, severity]) => severity);
    const chosen = this.verdict.value;
    fill(this.verdict, verdicts.map(([verdict]) => h("option", { value: verdict }, words(verdict))));
    if (chosen) this.verdict.value = chosen;
    this.verdict.hidden = this.#act !== "override";
    this.what.hidden = this.#act !== "end";
    this.note.hidden = this.end.hidden = this.#act === "end";
    const ids = this.#ids();
    // A result says nothing about objects that were selected later.
    if (ids.join("\n") !== this.#about) this.forget();
    const many = ids.length > 1 ? ` ${count(ids.length, "object")}` : "";
    const label = this.#act === "override" ? `Set${many} to ${words(this.verdict.value)}` : `${ACTS[this.#act].label}${many}`;
    this.button.textContent = this.#isBusy ? "Sending…" : label;
    this.button.disabled = this.#isBusy || !mayOperate() || !ids.length;
    this.button.title = mayOperate() ? "" : "You may only read";
    fill(this.by, writer());
    const failed = ids.filter((id) => attempts.get(id)?.error);
    const reasons = failed.slice(0, 5).map((id) => {
      const { what, error } = attempts.get(id);
      return h("li", {}, ids.length > 1 && [h("bdi", {}, idText(id)), ": "], `${what}: ${error}`);
    });
    const title = ids.length > 1 ? `✕ Failed for ${failed.length} of ${ids.length}` : "✕ Failed";
    fill(this.output, [
      this.#result && h("p", { class: "done" }, this.#result),
      failed.length > 0 && h("div", { class: "failed" }, title, h("ul", {}, reasons)),
    ].filter(Boolean));
  }

  async #submit(event) {
    event.preventDefault();
    if (this.#isBusy) return;
    const ids = this.#ids();
    const note = this.note.value.trim();
    const fields = { note, end: this.end.value, verdict: this.verdict.value, what: this.what.value, replaces: this.#replaces };
    this.#isBusy = true;
    const done = await perform(ids, this.#act, fields, (n) => (this.#result = `${n} of ${count(ids.length, "object")}`));
    this.#isBusy = false;
    if (done) {
      this.onDone?.(done.handled);
      [this.#result, this.#about] = [done.text, this.#ids().join("\n")];
      if (done.handled.length === ids.length && this.note.value.trim() === note) this.note.value = "";
    }
    this.render();
    this.#page.changed();
  }
}
