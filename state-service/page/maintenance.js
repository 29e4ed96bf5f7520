// The form that silences many objects for a time, and the writes of such a silence to several scenarios.

import { name, tell } from "./acts.js";
import { Coverage, totalCovered } from "./coverage.js";
import { local } from "./night.js";
import { ask, clock, duration, fill, h } from "./show.js";

/** @import {Installation, Scenario} from "./scenarios.js" */

const MAX_PATTERNS = 200;
const HOUR_MS = 3_600_000;
const DEFAULT_MS = 2 * HOUR_MS;
const USUAL_HOURS = [0.5, 1, 2, 4, 8, 24, 168];

/** Splits at line ends, at commas outside of `{a,b}`, and at spaces between hosts. Other names can have spaces. @param {string} text */
const names = (text) => text.split(/\n|,(?![^{\n]*})/).flatMap((part) => {
  const words = part.split(/\s+/).filter(Boolean);
  return words.every((word) => /[.:]/.test(word)) ? words : part.trim();
});

/**
 * The body of PUT /v1/silences/{id} for the fields of the form, or what is wrong with them. The times are local.
 * @param {Record<string, string>} fields @param {number} nowMs
 */
export function silenceRequest({ objects: text, start, end, note }, nowMs) {
  const objects = [...new Set(names(text))];
  const [startMs, endMs] = [start, end].map((value) => new Date(value).getTime());
  if (!objects.length) return { error: "Enter at least one name or pattern." };
  if (objects.length > MAX_PATTERNS) return { error: `A silence can have at most ${MAX_PATTERNS} names or patterns.` };
  if (!(endMs > nowMs)) return { error: "The end must be in the future." };
  if (endMs <= startMs) return { error: "The end must be after the start." };
  const starts = startMs > nowMs && { starts_at: new Date(startMs).toISOString() };
  return { body: { objects, ...starts, ends_at: new Date(endMs).toISOString(), note: note.trim() || null } };
}

/**
 * Sends a PUT with this body, or else a DELETE, to each scenario. Returns an empty text if all have applied it, and otherwise
 * which have not, and why.
 * @param {Scenario[]} scenarios @param {string} path @param {?object} fields @param {?string} operator
 */
export async function writeEach(scenarios, path, fields, operator) {
  const query = new URLSearchParams({ wait: "10s", ...(operator && !fields && { operator }) });
  const request = { method: fields ? "PUT" : "DELETE", headers: { "content-type": "application/json" }, body: fields && JSON.stringify({ ...fields, operator }) };
  const errors = await Promise.all(scenarios.map(({ url, name }) => {
    const where = name && ` in ${name}`;
    return ask(`${url}${path}?${query}`, request).then(
      ({ status }) => status === 202 && `Not confirmed${where}: stored, but not applied within 10 s.`,
      ({ status, message }) => (status ? `Failed${where}: ${message}.` : `Not confirmed${where}: no response.`));
  }));
  if (!errors.some(Boolean)) return "";
  const applied = scenarios.filter((_, i) => !errors[i]).map((one) => one.name).join(", ");
  return [...errors, applied && `Applied only in ${applied}.`].filter(Boolean).join("\n");
}

/**
 * Like `writeEach`, in the operator's name, and shows the result.
 * @param {Scenario[]} scenarios @param {string} path @param {?object} fields @param {string} done @param {() => unknown} [undo]
 */
export async function commandEach(scenarios, path, fields, done, undo) {
  const by = await name();
  if (by === undefined) return;
  const error = await writeEach(scenarios, path, fields, by);
  tell(error ? `✕ ${error}` : `✓ ${done}`, [], error ? null : undo, Boolean(error));
}

/** The end that keeps the length of the period when its start moves. @param {number} lengthMs @param {string} start */
export function movedEnd(lengthMs, start) {
  const startMs = new Date(start).getTime();
  return Number.isNaN(startMs) ? null : local(startMs + (lengthMs > 0 ? lengthMs : DEFAULT_MS));
}

/** Opens the form. It stays open until all chosen scenarios have the silence. @param {Installation} installation @param {string[]} objects */
export function planMaintenance(installation, objects) {
  // A second attempt has the same id, so it replaces the first one where that was applied.
  const path = `v1/silences/${crypto.getRandomValues(new BigUint64Array(1))[0].toString(36)}`;
  const output = h("output", { class: "failed", role: "alert" });
  const button = h("button", { class: "go" }, "Silence");
  /** @param {string} text */
  const fail = (text) => fill(output, [h("p", {}, `✕ ${text}`)]);
  const fields = () => /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(form)));
  const chosen = () => installation.all.filter((one) => one.current || fields().scope === "all");
  const covered = h("ul", { class: "coverage", "aria-label": "Covered objects" });
  let total = "";
  /** Has the operator been told that the objects are not counted yet? */
  let isWarned = false;
  const coverage = new Coverage((lines) => {
    fill(covered, lines.map(({ pattern, text, isWrong }) =>
      h("li", {}, h("bdi", { translate: "no" }, pattern), h("span", { class: isWrong ? "failed" : "quiet" }, text))));
    total = coverage.isCounting ? "" : totalCovered(lines);
    if (!button.disabled) button.textContent = `Silence ${total}`.trim();
    if (isWarned && !coverage.isCounting) fill(output, []);
    isWarned &&= coverage.isCounting;
  });
  const countCovered = () => coverage.update([...new Set(names(fields().objects))].slice(0, MAX_PATTERNS), chosen());
  let lengthMs = DEFAULT_MS;
  /** @param {{target: HTMLInputElement}} event */
  const oninput = ({ target }) => {
    const { start, end } = fields();
    if (target.name === "start") form.querySelector("[name=end]").value = movedEnd(lengthMs, start) ?? end;
    if (target.name === "end") lengthMs = new Date(end).getTime() - new Date(start).getTime();
    if (["objects", "scope"].includes(target.name)) countCovered();
    // The error was about the earlier input.
    if (!isWarned) fill(output, []);
  };
  /** A button that fills in a field. @param {string} label @param {string} name @param {() => ?string} value */
  const shortcut = (label, name, value) => h("button", {
    type: "button",
    onclick() {
      const target = form.querySelector(`[name=${name}]`);
      target.value = value() ?? target.value;
      oninput({ target });
    },
  }, label);
  /** @param {number} hours */
  const lasting = (hours) => shortcut(duration(hours * HOUR_MS), "end", () => {
    const startMs = new Date(fields().start).getTime();
    return local((startMs > clock.now() ? startMs : clock.now()) + hours * HOUR_MS);
  });
  /** @param {SubmitEvent} event */
  const onsubmit = async (event) => {
    event.preventDefault();
    const { body, error: invalid } = silenceRequest(fields(), clock.now());
    if (!body) return fail(invalid);
    // Counting can take long, and must not keep an operator from silencing a storm.
    if (coverage.isCounting && !isWarned) {
      isWarned = true;
      return fail("Not sent: the objects are still being counted. Wait for their number, or press Silence again.");
    }
    isWarned = false;
    const by = await name();
    if (by === undefined) return;
    const scenarios = chosen();
    Object.assign(button, { disabled: true, textContent: "Sending…" });
    const error = await writeEach(scenarios, path, body, by);
    Object.assign(button, { disabled: false, textContent: "Send again" });
    if (error) {
      fail(error);
      return tell(!dialog.open && `✕ ${error}`, [], null, true);
    }
    dialog.close();
    tell(`✓ The silence is ${body.starts_at ? "planned" : "active"}${total && `, and matches ${total} at present`}`, [], () => commandEach(scenarios, path, null, "The silence has ended"));
  };
  /** @param {string} label @param {string} name @param {number} ms */
  const moment = (label, name, ms) => h("label", {}, label, h("input", { type: "datetime-local", name, value: local(ms), required: name === "end" }));
  const form = h("form", { onsubmit, oninput },
    h("h2", {}, "Plan maintenance"),
    h("p", { class: "quiet" }, "No notifications are sent about these objects. An alarm that outlasts the silence is sent afterwards."),
    h("label", {}, "Names or patterns, one on each line", h("textarea", {
      name: "objects", rows: "5", required: true, autocapitalize: "off", spellcheck: "false", placeholder: "shop.example.com\n*.acme.example\n192.0.2.0/24",
    }, objects.join("\n"))),
    h("p", { class: "shortcuts" }, shortcut("All objects", "objects", () => "*"), h("span", { class: "quiet" }, "A host also covers its ports and paths.")),
    covered,
    h("div", { class: "period" }, moment("Start", "start", clock.now()), moment("End", "end", clock.now() + DEFAULT_MS)),
    h("p", { class: "shortcuts", role: "group", "aria-label": "Duration" }, h("span", { class: "quiet" }, "For"), USUAL_HOURS.map(lasting)),
    h("p", { class: "quiet" }, `Time zone: ${new Intl.DateTimeFormat().resolvedOptions().timeZone}`),
    h("label", {}, "Reason", h("input", { name: "note", autocomplete: "off", maxlength: "2000" })),
    installation.others.length > 0 && h("label", {}, "Scenarios", h("select", { name: "scope" },
      h("option", { value: "all" }, `All ${installation.all.length} scenarios`),
      h("option", { value: "this" }, `Only ${installation.all.find((one) => one.current)?.name || "this one"}`))),
    output, button, h("button", { type: "button", onclick: () => dialog.close() }, "Close"));
  const dialog = h("dialog", { class: "order maintenance", "aria-label": "Plan maintenance" }, form);
  dialog.addEventListener("close", () => {
    coverage.update([], []);
    dialog.remove();
  });
  document.body.append(dialog);
  dialog.showModal();
  countCovered();
}
