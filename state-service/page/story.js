// The story of one incident: what happened, who was told, and who took it.

import { fieldFacts } from "./fields.js";
import { causeOf, describeAction, describeFinding } from "./findings.js";
import { endMs } from "./incidents.js";
import { amount, api, ask, badge, clock, copyButton, duration, fill, h, idText, objectLink, quoted, time, words } from "./show.js";

/** The service reads the archive for each story. So the story of an open incident is read again only after this time. */
const READ_MS = 20_000;

const path = (id) => `v1/incidents/${encodeURIComponent(id)}`;
const name = (text) => h("b", {}, h("bdi", { translate: "no" }, text ?? "somebody"));

const STEPS = {
  FIRST_REPORT: ({ agent_id }) => [name(agent_id), " saw it first"],
  BEGAN: () => "the alarm began",
  VERDICT: ({ verdict, why }) => [`it became ${quoted(verdict)}`, why && [": ", h("bdi", { translate: "no" }, why)]],
  PEAK: ({ rate, kind }) => ["peak: ", [rate != null && amount(rate), kind].filter(Boolean).join(" ")],
  PAUSED: ({ at_ms, until_ms }) => `a pause of ${duration(until_ms - at_ms)}`,
  AGENTS_SILENT: ({ at_ms, until_ms }) => (until_ms ? `the agents were silent for ${duration(until_ms - at_ms)}` : "the agents fell silent"),
  FINDING: describeFinding,
  TAKEN: (step) => describeAction({ ...step, action: "ACKNOWLEDGE" }),
  ACTION: describeAction,
  TOLD: ({ recipient, news }) => [name(recipient), ` was notified: ${news}`],
  ENDED: () => "the alarm ended",
  OVER: () => "the incident was over",
  RELEASED: (step) => describeAction({ ...step, action: "RELEASE" }),
  DELETED: ({ operator }) => [name(operator), " deleted the object"],
};

/** Steps of a story as a list. */
export const steps = (story) =>
  h("ol", { class: "past" }, story.map((step) => h("li", {}, time(step.at_ms, "second"), h("span", {}, STEPS[step.event]?.(step) ?? words(step.event)))));

/** Reads the story of an incident, and keeps it current until the incident is over. */
export class Story {
  /** The answer of the API; null until it has come. */
  incident = null;
  error = null;
  #timer = 0;
  #isOpen = true;
  #changed;

  constructor(id, changed) {
    this.id = id;
    this.#changed = changed;
    this.#read();
  }

  close() {
    this.#isOpen = false;
    clearTimeout(this.#timer);
  }

  async #read() {
    try {
      [this.incident, this.error] = [(await ask(path(this.id), { signal: AbortSignal.timeout(30_000) })).body, null];
    } catch (error) {
      this.error = error.message;
    }
    if (!this.#isOpen) return;
    if (this.incident?.phase !== "OVER") this.#timer = setTimeout(() => this.#read(), READ_MS);
    this.#changed();
  }
}

export class IncidentView {
  #page;
  #story;
  #top = h("div");
  #steps = h("section", { "aria-label": "Story" });

  constructor(page, id) {
    this.#page = page;
    this.#story = new Story(id, () => this.render());
    const markdown = async () => {
      const answer = await fetch(api(`${path(id)}?format=markdown`), { cache: "no-store", redirect: "error" });
      if (!answer.ok) throw new Error(`the response has status ${answer.status}`);
      return answer.text();
    };
    this.elements = [this.#top, this.#steps, h("p", { class: "tools" }, copyButton(markdown))];
    this.render();
  }

  close() {
    this.#story.close();
  }

  render() {
    const { incident, error } = this.#story;
    const query = this.#page.query();
    const close = h("a", { class: "close", href: `#/night${query}`, "aria-label": "Close", title: "Close  Esc" }, "✕");
    const problem = h("p", { class: "failed" }, error);
    if (!incident) return fill(this.#top, [h("div", { class: "title" }, h("h1", {}, "Incident"), close), error ? problem : h("p", {}, "Reading…")]);
    const { object_id, verdict, severity, began_ms, taken, agents, story, details } = incident;
    const cause = causeOf(incident);
    const end = endMs(incident);
    fill(this.#top, [
      h("div", { class: "title" }, h("h1", { dir: "ltr", translate: "no" }, h("a", { href: objectLink(object_id) }, idText(object_id))), close),
      h("p", { class: "verdict" }, badge(severity, h("b", {}, words(verdict))), ` for ${duration((end ?? clock.now()) - began_ms)}`, end === null ? " so far" : ", ended"),
      h("dl", { class: "facts" },
        cause && [h("dt", {}, "Cause"), h("dd", {}, h("bdi", { translate: "no" }, cause))],
        fieldFacts(details?.fields),
        agents.length > 0 && [h("dt", {}, "Reported by"), h("dd", { translate: "no" }, agents.join(", "))],
        h("dt", {}, "Acknowledged by"), h("dd", {}, taken ? [name(taken.operator), taken.note && [": ", h("bdi", {}, taken.note)]] : "nobody")),
      problem,
    ]);
    fill(this.#steps, [h("h2", {}, "What happened"), steps(story)]);
  }
}
