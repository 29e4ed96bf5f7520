// The agents: when each was last heard, which are silent or disagree, and whose messages were refused. Also the dialogs
// that mute an agent and withdraw a vote.

import { ENDS, mayOperate, name, operator, tell } from "./acts.js";
import { failure } from "./poll.js";
import { ago, ask, count, duration, fill, h, idText, objectPath, time } from "./show.js";

/**
 * The parts of the answer of GET /v1/agents, which docs/reference/api.md describes.
 * @typedef {{operator: ?string, note: ?string, expires_at_ms: ?number, partial?: boolean}} Order
 * @typedef {{at_ms: number, status: ?number, reason: string, address: ?string}} Complaint
 * @typedef {{
 *   agent_id: string, max_silence_ms: ?number, silent: ?boolean, disagrees: ?boolean, last_heard_ms: ?number,
 *   clock_offset_ms: ?number, fresh_votes: number, muted_votes: number, alone: number, only_voter: number, mute: ?Order,
 *   addresses: string[], senders: string[], skipped?: Record<string, number>, last_warning: ?Complaint, last_refusal: ?Complaint
 * }} Agent
 * @typedef {{agents: Agent[], unknown_senders: Complaint[], counted_at_ms: ?number, truncated: boolean, partial: boolean}} AgentList
 */

const READ_MS = 2_000;
/** A smaller offset of a clock is the usual delay of a report, and is not shown. */
const MIN_CLOCK_OFFSET_MS = 5_000;

/** @param {string} text */
const foreign = (text) => h("bdi", { translate: "no" }, text);

/** Was the agent's latest message refused? @param {Agent} agent */
const isRefused = ({ last_refusal, last_heard_ms }) => last_refusal !== null && last_refusal.at_ms >= (last_heard_ms ?? 0);

/**
 * What is wrong with an agent, the worst first. The agents are listed in this order.
 * @type {{text: string, look: string, sign: string, applies: (agent: Agent) => unknown}[]}
 */
const PROBLEMS = [
  { text: "silent", look: "warning", sign: "◆", applies: (agent) => agent.silent },
  { text: "disagrees", look: "warning", sign: "◆", applies: (agent) => agent.disagrees },
  { text: "refused", look: "warning", sign: "◆", applies: isRefused },
  { text: "several senders, one vote", look: "warning", sign: "◆", applies: (agent) => agent.senders.length },
  { text: "muted", look: "unknown", sign: "?", applies: (agent) => agent.mute },
];

/** Who has muted an agent or withdrawn a vote, why, and until when. @param {string} done @param {Order} order */
export const orderedBy = (done, { operator, note, expires_at_ms }) => [
  `${done} by `, h("b", {}, foreign(operator ?? "an operator")), note && [": ", h("bdi", {}, note)],
  expires_at_ms && [", until ", time(expires_at_ms, "minute")],
];

/** @param {string} label @param {Complaint} complaint */
const complaint = (label, { at_ms, status, reason, address }) =>
  [`${label} ${ago(at_ms)} ago (`, [status ?? "in Kafka", address && `from ${address}`].filter(Boolean).join(", "), "): ", h("bdi", {}, reason)];

/**
 * Sends a command in the operator's name, and shows its result.
 * @param {string} method @param {string} path @param {?object} fields the body @param {string} done @param {() => unknown} [undo]
 */
async function command(method, path, fields, done, undo) {
  const by = await name();
  if (by === undefined) return;
  const query = new URLSearchParams({ wait: "10s", ...(by && !fields && { operator: by }) });
  const body = fields && JSON.stringify({ ...fields, operator: by });
  try {
    const { status } = await ask(`${path}?${query}`, { method, headers: { "content-type": "application/json" }, body });
    tell(status === 202 ? "Stored, but not applied within 10 s" : `✓ ${done}`, [], undo);
  } catch (error) {
    const { status, message } = /** @type {Error & {status?: number}} */ (error);
    tell(`✕ ${status ? message : "No response; it may still be applied"}`, [], null, true);
  }
}

/**
 * Opens a dialog that asks for a reason and an expiry, and passes its fields to `send`.
 * @param {string} label of the button @param {unknown[]} content @param {Record<string, string>} usual the first choice
 * @param {(fields: Record<string, FormDataEntryValue | null>) => unknown} send
 */
function askOrder(label, content, usual, send) {
  /** @param {SubmitEvent} event */
  const onsubmit = (event) => {
    event.preventDefault();
    const fields = [...new FormData(form)].map(([field, value]) => [field, value || null]);
    dialog.close();
    send(Object.fromEntries(fields));
  };
  const ends = Object.entries({ ...usual, ...ENDS }).map(([value, text]) => h("option", { value }, text));
  const form = h("form", { onsubmit }, content,
    h("label", {}, "Reason", h("input", { name: "note", autocomplete: "off", maxlength: "2000" })),
    h("label", {}, "How long", h("select", { name: "expires_in" }, ends)),
    h("button", { class: "go" }, label), h("button", { type: "button", onclick: () => dialog.close() }, "Cancel"));
  const dialog = h("dialog", { class: "order", "aria-label": label }, form);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}

/** @param {string} id */
const mutePath = (id) => `v1/agents/${encodeURIComponent(id)}/mute`;

/** @param {string} id */
const unmute = (id) => command("DELETE", mutePath(id), null, `${idText(id)} is unmuted`);

/** Undoes a mute, unless a colleague has changed it since. @param {string} id */
async function undoMute(id) {
  const { agents, agentsError } = await readAgents();
  const current = agents?.find((agent) => agent.agent_id === id)?.mute;
  const own = (await name()) ?? /** @type {?{name: string}} */ (operator.me)?.name;
  if (current && current.operator === own) return unmute(id);
  const why = agentsError || (current ? `${current.operator ?? "somebody"} has muted it since` : "the mute has ended since");
  tell(`✕ Not undone for ${idText(id)}: ${why}`, [], null, true);
}

/** @param {Agent} agent */
function mute({ agent_id: id, mute: before }) {
  const what = h("p", {}, "The votes of ", h("b", {}, foreign(idText(id))), " stop counting on all objects, until the mute ends. Its present votes do not come back then.");
  askOrder("Mute", [what], { "1d": ENDS["1d"] },
    (fields) => command("PUT", mutePath(id), fields, `${idText(id)} is muted`, before ? undefined : () => undoMute(id)));
}

/** A button that withdraws the vote of one of these agents; null if there is nothing to offer. @param {string} objectId @param {string[]} agentIds */
export function withdrawButton(objectId, agentIds) {
  const onclick = () => {
    const agents = h("select", { name: "agent", required: true },
      h("option", { value: "" }, "Choose an agent"), agentIds.map((id) => Object.assign(h("option", {}, idText(id)), { value: id })));
    askOrder("Withdraw", [h("label", {}, "The vote of this agent stops counting on this object", agents)], { "": "until its next report" },
      (fields) => command("PUT", `${objectPath(objectId)}/withdrawal`, fields, "The vote is withdrawn"));
  };
  return mayOperate() && agentIds.length ? h("button", { type: "button", class: "withdraw", onclick }, "Withdraw a vote") : null;
}

/** @param {Agent} agent @param {boolean} isCounted are the numbers of votes known? */
function agentSection(agent, isCounted) {
  const { agent_id: id, last_heard_ms: heardMs, max_silence_ms: maxMs, clock_offset_ms: offsetMs, senders, addresses } = agent;
  const facts = [
    heardMs === null ? "Not heard yet" : `Heard ${ago(heardMs)} ago`,
    maxMs !== null && `expected every ${duration(maxMs)}`,
    isCounted && (agent.mute ? count(agent.muted_votes, "muted vote") : count(agent.fresh_votes, "fresh vote")),
    agent.alone > 0 && `alone in ${count(agent.alone, "alarm")}`,
    agent.only_voter > 0 && `only voter on ${count(agent.only_voter, "object")}`,
    offsetMs !== null && Math.abs(offsetMs) >= MIN_CLOCK_OFFSET_MS && `clock ${duration(Math.abs(offsetMs))} ${offsetMs > 0 ? "ahead" : "behind, or reports delayed"}`,
    addresses.length > 0 && `from ${addresses.join(", ")}`,
  ];
  /** @param {string} label @param {() => unknown} onclick */
  const button = (label, onclick) => mayOperate() && h("button", { type: "button", "data-key": label, "aria-label": `${label} ${id}`, onclick }, label);
  return h("section", { class: "agent", "data-key": id },
    h("div", { class: "title" },
      h("h2", {}, foreign(idText(id)), PROBLEMS.filter(({ applies }) => applies(agent))
        .map(({ text, look, sign }) => [" ", h("span", { class: `chip ${look}` }, `${sign} ${text}`)])),
      agent.mute?.partial && button("Mute again", () => mute(agent)),
      agent.mute ? button("Unmute", () => unmute(id)) : button("Mute", () => mute(agent))),
    h("p", { class: "quiet" }, facts.filter(Boolean).join(" · ")),
    agent.mute && h("p", {}, orderedBy("Muted", agent.mute), agent.mute.partial && ". Some partitions do not have the mute: mute the agent again."),
    senders.length > 0 && h("p", {}, "These senders use this name, so they are one vote: ", foreign(senders.join(", "))),
    Object.entries(agent.skipped ?? {}).map(([cause, records]) => h("p", {}, `${count(records, "record")} skipped: `, foreign(cause))),
    agent.last_refusal && h("p", { class: isRefused(agent) ? "failed" : null }, complaint("Refused", agent.last_refusal)),
    agent.last_warning && h("p", {}, complaint("Warned", agent.last_warning)));
}

/**
 * The late reports that are still a problem. The service remembers them for two minutes, but it also knows when their agents
 * are on time again.
 * @template T @param {T[]} late @param {{problems: object[], agentsError: string}} agents the result of `readAgents`
 */
export const stillLate = (late, { problems, agentsError }) =>
  (agentsError || problems.some((one) => "reason" in one && one.reason === "reports_lost") ? late : []);

/**
 * Reads the expected and the muted agents of a scenario, and why alarms may not get through. `agentsError` says why
 * the agents are missing or incomplete.
 * @returns {Promise<{agents?: Agent[], problems: object[], silentAgents: string[], plannedWork: ?{from_ms: number, until_ms: number}, agentsError: string}>}
 */
export const readAgents = (url = "") => ask(`${url}v1/agents?expected=true`).then(
  ({ body }) => ({
    agents: body.agents,
    problems: body.alerting?.problems ?? [],
    silentAgents: body.alerting?.silent_agents ?? [],
    plannedWork: body.alerting?.planned_work ?? null,
    agentsError: body.partial ? "an instance or a partition does not respond" : "",
  }),
  (error) => ({ problems: [], silentAgents: [], plannedWork: null, agentsError: failure(error) }));

export class AgentsView {
  #page;
  #element = h("div");
  /** @type {?AgentList} */
  #list = null;
  #error = "";
  #timer = 0;
  #isOpen = true;

  /** @param {{query: () => string, changed: () => void, agents?: Agent[]}} page */
  constructor(page) {
    this.#page = page;
    this.elements = [this.#element];
    this.render();
    this.read();
  }

  close() {
    this.#isOpen = false;
    clearTimeout(this.#timer);
  }

  /** Reads the agents now, and then regularly. */
  async read() {
    try {
      const { body } = await ask("v1/agents");
      [this.#list, this.#error, this.#page.agents] = [body, "", body.agents];
    } catch (error) {
      this.#error = /** @type {Error} */ (error).message;
    }
    clearTimeout(this.#timer);
    if (!this.#isOpen) return;
    this.#timer = setTimeout(() => this.read(), READ_MS);
    this.render();
    this.#page.changed();
  }

  render() {
    const close = h("a", { class: "close", href: `#/${this.#page.query()}`, "aria-label": "Close", title: "Close  Esc" }, "✕");
    const title = h("div", { class: "title" }, h("h1", {}, "Agents"), close);
    const list = this.#list;
    if (!list) return fill(this.#element, [title, h("p", { class: this.#error && "failed" }, this.#error ? `No response: ${this.#error}` : "Reading…")]);
    /** @param {Agent} agent */
    const rank = (agent) => [...PROBLEMS.map(({ applies }) => Boolean(applies(agent))), true].indexOf(true);
    const agents = [...list.agents].sort((a, b) => rank(a) - rank(b) || (a.agent_id < b.agent_id ? -1 : 1));
    const caveats = [
      this.#error && `These values are old: ${this.#error}.`,
      list.partial && "An instance or a partition does not respond, so these values are incomplete.",
      list.truncated && `Only ${count(agents.length, "agent")} are listed.`,
    ];
    fill(this.#element, [
      title,
      h("p", { class: "failed" }, caveats.filter(Boolean).join(" ")),
      h("section", { "aria-label": "Unknown senders", hidden: !list.unknown_senders.length }, h("h2", {}, "Unknown senders"),
        list.unknown_senders.map((one) => h("p", { class: "failed" }, complaint("Refused", one)))),
      h("div", {}, agents.map((agent) => agentSection(agent, list.counted_at_ms !== null))),
      h("p", { class: "quiet" }, agents.length ? "" : "No agent has reported yet. A new agent appears here within seconds."),
    ]);
  }
}
