// One object: why it has its verdict, vote by vote, what would change that, and who did what.

import { Form, objectChanged, perform } from "./acts.js";
import { orderedBy, withdrawButton } from "./agents.js";
import { readBan } from "./bans.js";
import { cutId } from "./cut.js";
import { described } from "./description.js";
import { readRelated, relatedIncidents } from "./elsewhere.js";
import { fieldFacts } from "./fields.js";
import { findingsSection, tiedKinds } from "./findings.js";
import { Poll } from "./poll.js";
import { curve } from "./row.js";
import {
  ago, agreeing, amount, ask, badge, clock, count, duration, fill, h, idText, isCause, looks, number, objectLink, objectPath, quoted, shade, time, words,
} from "./show.js";
import { describeSilence, isFromPattern } from "./silences.js";
import { Story, steps } from "./story.js";
import { observedMs, reportValues } from "./values.js";
import { isFromSilentAgent, isHeld, isUnwatched, outvoted } from "./votes.js";
import { row } from "./watch.js";

const READ_MS = 1_000;
/** The reports can be large, so they are read more rarely than the state. */
const REPORTS_MS = 3_000;
const RELATED_MS = 5_000;
/** Number of agents that are shown at first, and that each click on "Show more" adds. */
const AGENTS = 200;
const UNKNOWN = "No agent has reported about an object with this name. An override creates it. To silence it in advance, plan maintenance under Silences.";
/** Forms that are kept with what was typed into them, by object id. */
const forms = new Map();

/** The normal vote of a silent agent must not look healthy. */
function voteBadge(vote, severities) {
  const severity = shade(vote.verdict, severities[vote.verdict]);
  return severity === "NORMAL" && isFromSilentAgent({ agent_id: vote.agent }) ? badge(null, "silent") : badge(severity, words(vote.verdict));
}

/**
 * What would change the verdict of a state, as sentences. For each verdict, `agents` has how many of the present agents
 * must say it, and `votes` how many further votes would lead to it.
 */
export function outlook(state, { agents = {}, votes = {} }, severities) {
  const isAlarm = looks(state.severity).rank < 2;
  const least = state.votes.some((vote) => vote.weight !== state.votes[0].weight) ? "At least " : "";
  return Object.keys(votes).filter((verdict) => verdict !== state.verdict).flatMap((verdict) => {
    const effect = isAlarm && severities[verdict] === "NORMAL" ? "to end it" : "to make that the verdict";
    if (agents[verdict]) {
      return [`${least}${number(agents[verdict])} of ${count(state.votes.length, "agent")} must say ${quoted(verdict)} ${effect}.`];
    }
    return votes[verdict] ? [`${count(votes[verdict], "more agent")} must say ${quoted(verdict)} ${effect}.`] : [];
  });
}

/** Why a state has its verdict, as a text. */
export function explanation(state, { countsVotes } = described) {
  if (state.kept_until_ms) {
    return `The verdict is kept after an outage. The agents have ${duration(state.kept_until_ms - clock.now())} left to report again.`;
  }
  const votes = state.votes;
  const agree = agreeing(state);
  if (state.basis === "OVERRIDE") return `An operator decides, not the votes${state.why ? `: ${state.why}` : ""}.`;
  if (state.why && state.basis !== "TIE") return `${state.why}.`;
  return {
    TIE: "The votes are tied.",
    NO_QUORUM: `${count(votes.length, "vote")}: too few for a verdict.`,
    VOTES: agree !== null && countsVotes
      ? `${agree} of ${count(votes.length, "agent")} ${agree === 1 ? "says" : "say"} so.`
      : votes.length ? `The scenario's rule has decided this from the ${votes.length === 1 ? "report" : "reports"} of ${count(votes.length, "agent")}.` : "No agent has a fresh report.",
  }[state.basis];
}

/** The events of a check, grouped by what happened: `3 of 10 needed`, then a line such as `SQL injection: 192.0.2.1, 192.0.2.7`. */
function eventsOf({ open, events, events_needed, valid_until_ms }) {
  const keysByKind = new Map();
  for (const { kind, key } of events) keysByKind.set(kind, [...(keysByKind.get(kind) ?? []), key]);
  const lines = [...keysByKind].map(([kind, keys]) => h("li", { translate: "no" },
    h("bdi", {}, kind ?? "events"), ": ", h("bdi", {}, keys.includes(null) ? count(keys.length, "time") : keys.join(", "))));
  const status = open ? [`has reached its threshold of ${events_needed}${events.length < events_needed ? " with others" : ""}, ends `, time(valid_until_ms, "minute")] : `${events.length} of the ${events_needed} needed`;
  return [", ", status, h("ul", {}, lines)];
}

/** The checks of an agent that are open or have events, as a list, each with its words and its end. Null if it has none. */
export function openChecks(checks = []) {
  const items = checks.filter((check) => check.open || check.events?.length).map((check) => {
    const { check_id, valid_until_ms, report } = check;
    const name = h("b", {}, check_id ? h("bdi", { translate: "no" }, check_id) : "unnamed check");
    if (check.events?.length) return h("li", {}, name, eventsOf(check));
    const verdict = report?.verdict;
    const said = reportValues(report);
    return h("li", {},
      name,
      verdict != null && `, ${words(verdict)}`,
      said && [": ", said],
      valid_until_ms != null && [", ends ", time(valid_until_ms, "minute")]);
  });
  return items.length ? h("ul", { "aria-label": "Open checks" }, items) : null;
}

/** A runbook as a link if it is on the web, otherwise as text. */
export function runbook(text) {
  return /^https?:\/\/\S+$/i.test(text) ? h("a", { href: text, target: "_blank", rel: "noreferrer" }, text) : text;
}

/** Why an object needs attention although its verdict is not an alarm. */
const WARNINGS = {
  silent: (alarm) => `The verdict was ${alarm} when its agents fell silent. That may still be true.`,
  tied: (alarm) => `The verdict was ${alarm}, and its agents are tied now.`,
  overruled: (alarm) => `Its agents say ${alarm}.`,
};

/** What a transition was, and who did it. */
function told({ cause, action, operator, note, verdict, basis }, before) {
  const who = h("b", {}, h("bdi", {}, operator ?? "an operator"));
  const acts = {
    SET_STATE: ["set to ", words(verdict), " by ", who],
    CLEAR_OVERRIDE: ["override ended by ", who],
    ACKNOWLEDGE: ["acknowledged by ", who],
    CLEAR_ACKNOWLEDGEMENT: ["acknowledgement ended by ", who],
    SILENCE: ["silenced by ", who],
    CLEAR_SILENCE: ["silence ended by ", who],
  };
  // An undo is sent as the opposite action, and may give the object back to somebody else.
  if (acts[action] && note === "undo") return ["an action was undone by ", who];
  if (acts[action]) return acts[action];
  const why = { TIE: "a tie", NO_QUORUM: "too few votes" }[basis];
  if (cause === "OVERRIDE" && !action && !operator) return [words(verdict), ": ", why && `${why} `, "after a mute or a withdrawal began or ended"];
  if (cause === "OVERRIDE") return ["changed by ", who];
  if (before && before.verdict === verdict) return cause === "EXPIRY" ? "something expired" : why ?? "the votes decide";
  return [words(verdict), ": ", why ?? (cause === "EXPIRY" ? "a vote or an override expired" : "by vote")];
}

export class ObjectView {
  #page;
  #id;
  #timer = 0;
  #state = null;
  #reports = [];
  #reportsMs = 0;
  #history = null;
  /** The version of the state that the history belongs to. */
  #historyVersion = null;
  #needed = {};
  #ban = null;
  /** Polls of the other incidents of the site, and of the silences whose patterns cover the object. */
  #related;
  #silences;
  /** The routes of the notifier that this object belongs to. */
  #routes = [];
  /** The story of the open incident, which says who was told. */
  #story = null;
  #error = null;
  /** Has the service said that there is no such object? */
  #isUnknown = false;
  #isOpen = true;
  #mostAgents = AGENTS;
  #top = h("div");
  #facts = h("div");

  constructor(page, id) {
    this.#page = page;
    this.#id = id;
    if (forms.size > 100) forms.clear();
    if (!forms.get(id)?.note.value) forms.set(id, new Form(page, () => [id]));
    this.form = forms.get(id);
    this.form.onDone = () => this.read();
    this.elements = [this.#top, this.form.element, this.#facts];
    this.#related = new Poll(() => readRelated(page.installation, id), RELATED_MS, () => this.render());
    const readSilences = async () => (await ask(`v1/silences?${new URLSearchParams({ object: id, limit: 1 })}`)).body.silences;
    this.#silences = new Poll(readSilences, RELATED_MS, () => this.render());
    this.render();
    this.read();
    ask(`v1/notices/routes?${new URLSearchParams({ object: id })}`).then(({ body }) => (this.#routes = body.routes ?? []), () => {});
  }

  close() {
    this.#isOpen = false;
    this.#related.stop();
    this.#silences.stop();
    this.#story?.close();
    clearTimeout(this.#timer);
  }

  /** Reads the object now, and then every second. */
  async read() {
    clearTimeout(this.#timer);
    try {
      const path = objectPath(this.#id);
      // While Kafka does not answer, old values are better than none.
      const query = this.#page.isLost() ? "?stale=1d" : "";
      const { body: state } = await ask(path + query);
      // The address has another spelling of the id. The rest of the page knows only the stored one.
      if (state.object_id !== this.#id && this.#isOpen) return location.replace(objectLink(state.object_id, this.#page.query()));
      const isNew = state.version !== this.#state?.version;
      if (isNew && this.#state) objectChanged(this.#id);
      if (isNew && this.#state) this.#silences.refresh();
      const wantsReports = isNew || Date.now() - this.#reportsMs >= REPORTS_MS;
      const [reports, votes, agents, history, ban] = await Promise.all([
        wantsReports ? ask(`${path}/reports${query}`).catch(() => null) : null,
        wantsReports ? ask(`${path}/votes-needed${query}`).catch(() => null) : null,
        wantsReports ? ask(`${path}/agents-needed${query}`).catch(() => null) : null,
        state.version !== this.#historyVersion ? ask(`${path}/history${query}`).catch(() => null) : null,
        shade(state.verdict) !== "ROUTINE" ? null : wantsReports || !this.#ban ? readBan(this.#id).catch(() => null) : this.#ban,
      ]);
      [this.#state, this.#ban] = [state, ban];
      if (reports) [this.#reports, this.#reportsMs] = [reports.body, Date.now()];
      if (votes) this.#needed = { votes: votes.body, agents: agents?.body };
      if (history) [this.#history, this.#historyVersion] = [history.body.transitions, state.version];
      [this.#error, this.#isUnknown] = [null, false];
    } catch (error) {
      this.#error = error.message;
      if (error.status === 404) [this.#state, this.#isUnknown] = [null, true];
    }
    clearTimeout(this.#timer);
    if (!this.#isOpen) return;
    this.#timer = setTimeout(() => this.read(), READ_MS);
    const incidentId = this.#state?.incident?.id;
    if (incidentId !== this.#story?.id) {
      this.#story?.close();
      this.#story = incidentId ? new Story(incidentId, () => this.render()) : null;
    }
    this.render();
  }

  render() {
    const state = this.#state;
    this.#renderForm(state);
    const close = h("a", { class: "close", href: `#/${this.#page.query()}`, "aria-label": "Close", title: "Close  Esc" }, "✕");
    const title = h("h1", { dir: "ltr", translate: "no" }, idText(this.#id));
    if (!state) {
      fill(this.#top, [h("div", { class: "title" }, title, close), h("p", {}, this.#isUnknown ? UNKNOWN : this.#error ?? "Reading…")]);
      fill(this.#facts, []);
      return;
    }
    fill(this.#top, [h("div", { class: "title" }, title, close), ...this.#verdict(state)]);
    fill(this.#facts, [relatedIncidents(this.#related.value), this.#why(state), findingsSection(state.incident), this.#agents(state), this.#told(), this.#past()]);
  }

  /** What was chosen and typed for one incident must not apply to the next one. */
  #renderForm(state) {
    const { form } = this;
    if (state) {
      const incidentId = state.incident?.id ?? null;
      if (form.incidents.has(this.#id) && form.incidents.get(this.#id) !== incidentId) form.reset();
      form.incidents = new Map([[this.#id, incidentId]]);
    } else if (this.#isUnknown) form.incidents = new Map([[this.#id, null]]);
    form.isRoutine = shade(state?.verdict) === "ROUTINE";
    form.isHeld = form.hasHeld = isHeld(state ?? {});
    form.holder = state?.acknowledgement?.operator;
    form.isUnknown = this.#isUnknown;
    form.render();
  }

  #verdict(state) {
    const since = state.verdict_since_ms ?? this.#page.watch.objects.get(this.#id)?.since ?? this.#since() ?? state.since_ms;
    const now = this.#page.alarms.present.get(this.#id);
    const { condition, alarm, kind, peak } = row(state, this.#page.watch.severities, now?.overruled);
    const ban = this.#ban;
    const cause = tiedKinds(state.incident) ?? now?.kind ?? kind;
    const hasCause = isCause(cause) || (Boolean(cause) && (now?.rate ?? peak) == null);
    const figure = (label, ...value) => h("div", {}, h("dt", {}, label), h("dd", {}, value));
    const routes = this.#routes.flatMap((route) => [
      route.runbook && [h("dt", { title: route.name }, "Runbook"), h("dd", {}, runbook(route.runbook))],
      route.contact && [h("dt", { title: route.name }, "Contact"), h("dd", {}, h("bdi", {}, route.contact))],
    ]).filter(Boolean);
    const order = (what, text, { operator, note, expires_at_ms, ends_with_incident }) =>
      h("li", { "data-key": what }, text, h("b", {}, h("bdi", { translate: "no" }, operator ?? "an operator")), note && [": ", h("bdi", {}, note)],
        expires_at_ms && [", until ", time(expires_at_ms, "minute")], ends_with_incident && (state.incident ? ", until the agents recover or report another problem" : ", until the next alarm"), " ",
        h("button", { type: "button", "aria-label": `End the ${what}`, onclick: () => this.#end(what) }, "End"));
    const { acknowledgement, silence, override } = state;
    return [
      // Whole names in another script can look alike, too.
      state.name && h("p", { class: "quiet", translate: "no" }, state.object_id),
      h("p", { class: "verdict" }, badge(isUnwatched(state) ? null : shade(state.verdict, state.severity), h("b", {}, words(state.verdict))),
        ` for ${ago(since)}, since `, time(since, "second"), isUnwatched(state) && ", but its agents are silent"),
      h("p", { class: "warn" }, WARNINGS[condition]?.(quoted(alarm))),
      isHeld(state) && h("p", {}, "The alarm is held. To end it, choose Release below. After that, only new findings raise it again."),
      h("dl", { class: "figures" },
        ban?.kind && figure("Reason", h("bdi", { translate: "no" }, ban.kind)),
        ban && figure("Ends", ban.until_ms ? [time(ban.until_ms, "minute"), h("small", {}, ` in ${duration(ban.until_ms - clock.now())}`)] : "never"),
        ban?.votes_until_ms && figure("A release lasts until", time(ban.votes_until_ms, "minute")),
        !hasCause && now?.rate != null && state.votes.length > 0 && figure("Now", amount(now.rate), curve(now.curve)),
        !hasCause && peak != null && figure("Peak", amount(Math.max(peak, now?.rate ?? 0))),
        !ban && cause && figure(hasCause ? "Cause" : "Kind", h("bdi", { translate: "no" }, cause))),
      h("dl", { class: "facts" }, fieldFacts(state.fields, (field) => `#/${this.#page.query({ field })}`), routes),
      h("ul", { class: "orders" },
        acknowledgement && order("acknowledgement", "✓ Acknowledged by ", acknowledgement),
        override && order("override", `Set to ${words(override.verdict)} by `, override),
        silence && !isFromPattern(silence, this.#silences.value) && order("silence", "Silenced by ", silence),
        this.#silences.value?.map((one) => h("li", {}, describeSilence(one), " ", h("a", { href: `#/silences${this.#page.query()}` }, "Show the silence")))),
      this.#error && h("p", { class: "failed" }, `These values are old: ${this.#error}`),
    ].filter(Boolean);
  }

  async #end(what) {
    await perform([this.#id], "end", { what });
    await this.read();
    // The button that had the focus is gone. So move the focus to the panel.
    if (this.#isOpen && document.activeElement === document.body) this.#top.parentElement.focus();
  }

  /** When the verdict began, if the history goes back that far. */
  #since() {
    const past = this.#history ?? [];
    const other = past.findIndex((one) => one.verdict !== past[0].verdict);
    return other > 0 ? past[other - 1].at_ms : null;
  }

  #why(state) {
    const { severities = {} } = this.#page.summary ?? {};
    const next = described.countsVotes ? outlook(state, this.#needed, severities) : [];
    const dissent = !described.countsVotes && outvoted(state, severities);
    return h("section", { "aria-label": "Why" }, h("h2", {}, "Why"),
      h("p", {}, explanation(state), dissent && ` ${dissent}.`),
      h("ul", { class: "next" }, next.map((sentence) => h("li", {}, sentence))));
  }

  #agents(state) {
    const { severities = {}, late = [] } = this.#page.summary ?? {};
    // The state is newer than the reports, but only the reports have the agents that fell silent.
    const votes = new Map(state.votes.map((vote) => [vote.agent_id, vote]));
    const known = new Set(this.#reports.map((one) => one.agent_id));
    const all = [
      ...this.#reports,
      ...state.votes.filter((vote) => !known.has(vote.agent_id)).map((vote) => ({ ...vote, report: {} })),
    ].map(({ agent_id, weight, report, checks, muted, withdrawal }) => {
      const vote = votes.get(agent_id);
      const excluded = !vote && (withdrawal ? "withdrawn" : muted && "muted");
      return { excluded, withdrawal, agent: agent_id, weight, counts: Boolean(vote), verdict: vote?.verdict ?? report?.verdict, seen: vote?.observed_at_ms ?? observedMs(report), report, checks };
    });
    const agrees = (one) => (one.verdict === state.verdict ? 0 : 1);
    all.sort((a, b) => b.counts - a.counts || agrees(a) - agrees(b) || (a.agent < b.agent ? -1 : 1));
    const voters = all.filter((one) => one.counts).map((one) => one.agent);
    const uncounted = ["silent", "muted", "withdrawn"].map((why) => {
      const n = all.filter((one) => !one.counts && (one.excluded || "silent") === why).length;
      return n ? `, ${n} ${why}` : "";
    });
    const weighs = all.some((one) => one.weight !== 1);
    const rows = all.slice(0, this.#mostAgents).map((one) => {
      const lateMs = late.find(({ agent_id }) => agent_id === one.agent)?.age_ms;
      const checks = one.excluded === "withdrawn" ? h("ul", {}, h("li", {}, orderedBy("Withdrawn", one.withdrawal))) : one.counts && openChecks(one.checks);
      const said = reportValues(one.report);
      return [h("tr", { class: one.counts ? null : "silent" },
        h("th", { scope: "row" }, cutId(one.agent, { title: one.agent })),
        h("td", {}, one.verdict && (one.verdict in severities ? voteBadge(one, severities) : one.verdict)),
        weighs && h("td", {}, number(one.weight)),
        h("td", { class: "seen" }, one.seen && h("span", { title: time(one.seen).title },
          one.excluded || (one.counts ? `${ago(one.seen)} ago` : lateMs ? `${duration(lateMs)} late` : `silent ${ago(one.seen)}`)))),
      // An agent's own words get a line of their own, because they can be long.
      (said || checks) && h("tr", { class: one.counts ? "said" : "said silent" },
        h("td", { colspan: weighs ? 4 : 3 }, said, checks))].filter(Boolean);
    });
    const head = (text) => h("th", { scope: "col", class: text.toLowerCase() }, text);
    const showMore = () => {
      this.#mostAgents += AGENTS;
      this.render();
    };
    const more = h("button", { type: "button", onclick: showMore }, "Show more");
    return h("section", { "aria-label": "Agents" },
      h("h2", {}, "Agents ", h("small", {}, count(voters.length, "vote"), uncounted)),
      h("table", { class: "votes" },
        h("thead", {}, h("tr", {}, head("Agent"), head("Vote"), weighs && head("Weight"), head("Seen"))),
        h("tbody", {}, rows)),
      withdrawButton(this.#id, voters),
      all.length > this.#mostAgents && h("p", {}, `${number(this.#mostAgents)} of ${count(all.length, "agent")}. `, more));
  }

  /** Who was notified of the open incident, and when. */
  #told() {
    if (!this.#story) return h("section", { hidden: true });
    const { id, incident, error } = this.#story;
    const told = incident?.story.filter((step) => step.event === "TOLD") ?? [];
    const isUnrouted = this.#page.notices?.unrouted?.objects.includes(this.#id);
    const why = incident ? "No message is recorded yet." : error ? `Not known: ${error}` : "Reading…";
    return h("section", { "aria-label": "Who was notified" },
      h("h2", {}, "Who was notified ", h("a", { href: `#/incidents/${encodeURIComponent(id)}` }, "Timeline of the incident")),
      told.length > 0 && steps(told),
      isUnrouted ? h("p", { class: "failed" }, "No route covers this alarm, so no one is notified.") : !told.length && h("p", { class: "quiet" }, why));
  }

  #past() {
    const { severities = {} } = this.#page.summary ?? {};
    const past = this.#history ?? [];
    // The strip has one part for each time with the same verdict, the oldest first.
    const runs = [];
    for (const one of past.toReversed()) if (runs.at(-1)?.verdict !== one.verdict) runs.push(one);
    const parts = runs.map((run, i) => {
      const end = runs[i + 1]?.at_ms ?? clock.now();
      const { look, sign } = looks(shade(run.verdict, severities[run.verdict]));
      const lasted = duration(end - run.at_ms);
      const part = h("span", { class: look, title: `${words(run.verdict)} for ${lasted}` }, `${sign} ${lasted}, ${words(run.verdict)}`);
      // A long calm would leave no room for short attacks, so the parts grow with the logarithm.
      part.style.flexGrow = Math.log2(2 + (end - run.at_ms) / 1_000).toFixed(1);
      return part;
    });
    return h("section", { "aria-label": "What happened" }, h("h2", {}, "What happened"),
      h("div", { class: "strip", "aria-hidden": "true" }, parts),
      h("ol", { class: "past" }, past.map((one, i) =>
        h("li", {}, time(one.at_ms, "second"), badge(shade(one.verdict, severities[one.verdict])),
          h("span", {}, told(one, past[i + 1]), one.note && one.note !== "undo" && [": ", h("bdi", {}, one.note)])))));
  }
}
