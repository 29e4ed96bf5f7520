// Decides what the icon, the title and the headline say. This module is pure, and nothing else decides that all is calm.

import { clock, count, duration, idText, isInMaintenance, looks, number, quoted, timeText, words } from "./show.js";

const ICONS = { critical: "alarm", warning: "warning", unknown: "warning", routine: "calm", normal: "calm", lost: "lost" };
const MOST_NAMED = 3;
/** A silence for all objects excuses outages for this time, as in the notifier. */
const MAX_EXCUSE_MS = 12 * 3_600_000;
/** The headline for each reason in `alerting` of GET /v1/agents. */
const PROBLEMS = new Map([
  ["partition_stopped", "Some reports are not processed"],
  ["partition_behind", "The state is behind"],
  ["reports_lost", "Reports are being lost"],
  ["too_few_agents", "Too few agents report"],
  ["login_refused", "A login was rejected"],
  ["low_disk_space", "A disk is almost full"],
  ["agent_silent", "Too few agents report steadily"],
  ["voters_lost", "Objects have lost their voters"],
  ["stale_votes", "Alarms depend on a silent agent"],
  ["trouble_missed", "A problem was reported too late"],
  ["few_replicas", "Topics have too few replicas"],
  ["stale_table", "A lookup table is out of date"],
  ["source_stalled", "A source topic has stalled"],
  ["topic_setting", "A topic has a wrong setting"],
]);

const are = (n) => `${count(n, "object")} ${n === 1 ? "is" : "are"}`;
/** A verdict is a label, because it need not be an adjective: "2 objects: fails". */
const labelled = (n, verdict) => `${count(n, "object")}: ${words(verdict)}`;
const their = (n) => (n === 1 ? "its" : "their");

/** The number of objects with each verdict, in words. */
export function census(counts) {
  const said = Object.entries(counts).filter(([, n]) => n);
  return said.map(([verdict, n]) => labelled(n, verdict)).join("; ");
}

/** Names the alarms in `unrouted` of GET /v1/notices. */
export function unroutedText({ count: all, objects }) {
  const more = all > MOST_NAMED ? ` and ${number(all - MOST_NAMED)} more` : "";
  return `No route covers ${objects.slice(0, MOST_NAMED).map((id) => idText(id)).join(", ")}${more}, so no one is notified.`;
}

/** Why mails cannot be sent; empty if they can, or if the service knows no notifier. */
function mailTrouble(notices) {
  if (!notices) return "";
  const { failed, problems = [], waiting, is_retrying: isRetrying = true } = notices;
  return failed ?? problems[0] ?? (waiting > 0 && isRetrying ? `${count(waiting, "change")} not sent yet` : "");
}

/** Has a scenario no objects, although it should? Detectors that ban report only attackers, so there it is normal. */
const isUnused = ({ counts, routine = [] }) => !routine.length && !Object.values(counts).some(Boolean);

/** A standby needs a second instance. One that has stopped its heartbeats still counts. */
export const expectsStandbys = (cluster) => cluster.wanted_standbys !== 0 && cluster.instances.length > 1;

/** All reasons not to be calm, the worst first. */
function reasons({ counts, severities, routine = [], rows, late = [], behindMs, notices, cluster, agents = [], agentsError, problems = [], plannedWork, unread }) {
  const found = [];
  const silenced = rows.filter(isInMaintenance);
  const add = (name, look, title, text, more) => found.push({ name, look, title, text, ...more });
  const rank = (verdict) => looks(severities[verdict]).rank;
  for (const verdict of Object.keys(counts).filter((one) => counts[one] && rank(one) < 2).sort((a, b) => rank(a) - rank(b))) {
    const n = counts[verdict] - silenced.filter((row) => row.verdict === verdict).length;
    if (n > 0) add("alarm", looks(severities[verdict]).look, `(${n}) ${words(verdict)}`, labelled(n, verdict), { objects: n, verdict });
  }
  const hidden = (condition, look, title, text) => {
    const some = rows.filter((row) => row.condition === condition && !isInMaintenance(row));
    if (!some.length) return;
    const [n, alarm] = [some.length, words(some[0].alarm)];
    add(condition, look, `(${n}) ${title(alarm, some[0])}`, text(n, alarm, some[0]), { objects: n });
  };
  hidden("silent", "critical", (alarm) => `${alarm}, agents silent`, (n, alarm) => `${labelled(n, alarm)}, and ${their(n)} agents fell silent`);
  hidden("tied", "critical", (alarm) => `${alarm}, agents tied`, (n, alarm) => `${labelled(n, alarm)}, and ${their(n)} agents are tied now`);
  const work = plannedWork && plannedWork.from_ms <= clock.now() && clock.now() < plannedWork.until_ms ? plannedWork : null;
  if (work) {
    const text = `No alarm is sent until ${timeText(work.until_ms, "minute")}`;
    const detail = `All objects are silenced for another ${duration(work.until_ms - clock.now())}.`;
    add("planned", "warning", text, text, { detail, link: "/silences" });
  }
  hidden("overruled", "warning", (_, row) => `set to ${words(row.verdict)} against the agents`,
    (n, alarm, row) => `${are(n)} set to ${quoted(row.verdict)}, but ${their(n)} agents say ${quoted(alarm)}`);

  const all = Object.values(counts).reduce((sum, n) => sum + n, 0);
  const unknown = Object.keys(counts).reduce((sum, verdict) => sum + (severities[verdict] ? 0 : counts[verdict]), 0);
  const isUnwatched = unknown * 2 > all;
  // The reasons "behind", "late" and "nobody" say the same in more detail. "late" is left out if lost reports block alarms.
  const isLosing = problems.some((one) => one.reason === "reports_lost") && problems.some((one) => one.blocks_alarms);
  const blocks = (reason) => problems.some((one) => one.reason === reason && one.blocks_alarms);
  // During planned work, no alarm would be sent anyway.
  const isPlanned = work && clock.now() - work.from_ms < MAX_EXCUSE_MS;
  const lookOf = (reason) => (blocks(reason) && !isPlanned ? "critical" : "warning");
  const isSaid = {
    partition_behind: behindMs,
    reports_lost: late.length && !isLosing,
    too_few_agents: !blocks("too_few_agents") && (isUnwatched || isUnused({ counts, routine })),
  };
  for (const reason of new Set(problems.map((one) => one.reason))) {
    if (isSaid[reason]) continue;
    const text = PROBLEMS.get(reason) ?? "Alarms may not get through";
    const detail = problems.filter((one) => one.reason === reason).slice(0, MOST_NAMED).map((one) => one.detail).join(" ");
    const effect = reason === "too_few_agents" && blocks(reason) ? ": no new alarm can begin" : "";
    add("alerting", lookOf(reason), text, text + effect, { detail, link: /^partition|disk|replicas/.test(reason) ? "/cluster" : "/agents" });
  }
  if (behindMs) {
    const detail = "Reports wait in Kafka, so the page shows the past.";
    add("behind", lookOf("partition_behind"), `${duration(behindMs)} behind`, `The state is ${duration(behindMs)} behind`, { detail });
  }
  // This comes before "Nobody reports", because it can be the cause of that.
  if (late.length && !isLosing) {
    const [{ agent_id, age_ms }] = late.toSorted((a, b) => b.age_ms - a.age_ms);
    const others = late.length > 1 ? `, like ${count(late.length - 1, "other agent")}` : "";
    const detail = `${agent_id} reports ${duration(age_ms)} late${others}: a clock is behind, or the reports have waited in Kafka.`;
    add("late", "warning", "Reports arrive too late", "Reports arrive too late to count", { detail });
  }
  if (isUnused({ counts, routine })) add("nobody", "warning", "Nobody reports", "Nobody reports", { detail: "No agent has reported yet, so an alarm would not be seen." });
  if (isUnwatched) {
    // Objects with a tie or too few votes have no verdict either, although some agents report.
    const text = unknown === all && !rows.some((row) => row.votes) ? "Nobody reports" : "Too few agents agree";
    add("nobody", "warning", text, text, { detail: `No verdict for ${number(unknown)} of ${count(all, "object")}, so an alarm would not be seen.` });
  }
  const named = (name, look, some, one, many) => {
    if (!some.length) return;
    const names = some.slice(0, MOST_NAMED).map((agent) => idText(agent.agent_id)).join(", ");
    const more = some.length > MOST_NAMED ? ` and ${number(some.length - MOST_NAMED)} more` : "";
    const text = some.length === 1 ? `Agent ${names} ${one}` : `Agents ${names}${more} ${many}`;
    add(name, look, text, text, { link: "/agents" });
  };
  const expected = agents.filter((agent) => agent.max_silence_ms !== null);
  named("agents silent", "warning", expected.filter((agent) => agent.silent), "is silent", "are silent");
  named("agents disagree", "warning", expected.filter((agent) => agent.disagrees), "disagrees", "disagree");
  if (notices?.unrouted) {
    const text = `${count(notices.unrouted.count, "alarm")} without a route`;
    add("unrouted", "warning", text, text, { detail: unroutedText(notices.unrouted), link: "/cluster" });
  }
  const mails = mailTrouble(notices);
  if (mails) add("mails", "warning", "Emails cannot be sent", "Emails cannot be sent", { detail: mails, link: "/cluster" });
  if (unread) add("unread", "warning", "Incidents cannot be read", "Open incidents cannot be read", { detail: unread });
  // A stopped partition also makes the list of agents partial.
  const isStopped = problems.some((one) => one.reason === "partition_stopped");
  if (agentsError && !isStopped) add("unread", "warning", "Agents cannot be read", "The list of agents cannot be read", { detail: agentsError, link: "/agents" });
  const alone = cluster?.tasks.filter((task) => !task.standbys.length).length;
  if (alone && expectsStandbys(cluster)) {
    const detail = `No other instance has a copy of ${count(alone, "partition")}, so a takeover would be slow.`;
    add("standby", "warning", "No standby", "No standby", { detail, link: "/cluster" });
  }
  const unexplained = unknown - rows.filter((row) => row.condition && !row.severity).length;
  if (unexplained > 0 && !isUnwatched) {
    const text = `${count(unexplained, "object")} without a verdict`;
    add("unknown", "unknown", text, text);
  }
  named("agents muted", "unknown", agents.filter((agent) => agent.mute), "is muted", "are muted");
  if (silenced.length) {
    const [n, alarms] = [silenced.length, new Set(silenced.map((row) => words(row.alarm)))];
    add("maintenance", "routine", `${number(n)} in maintenance`, `${are(n)} in maintenance`, { detail: `Silenced: ${[...alarms].join(", ")}` });
  }
  return found;
}

/** The reasons of another scenario. If it cannot be read, its last known alarms stay. */
function reasonsOfOther({ name, url, facts, error }) {
  // A team may install a scenario long before it connects agents. That is a warning only on the scenario's own tab.
  const all = facts ? reasons(facts).filter((one) => one.name !== "nobody" || !isUnused(facts)) : [];
  const found = all.filter((one) => !error || one.objects).map((one) => ({
    ...one, url, rows: facts.rows, common: !one.objects && one.name !== "maintenance" && one.title,
    title: `${one.title} in ${name}`, text: `${name}${error ? ", last known" : ""} · ${one.text}`,
  }));
  const text = `${name} cannot be read`;
  return error ? [...found, { name: "scenario", look: "warning", title: text, text, detail: `Its alarms would not be seen: ${error}.`, url }] : found;
}

/** The reasons of all scenarios, the worst first. One that several have, such as "No standby", is given once. */
function withOthers(own, { others = [], othersError }) {
  const all = [...own];
  const text = "The list of scenarios cannot be read";
  if (othersError) all.push({ name: "scenario", look: "warning", title: text, text, detail: othersError });
  for (const reason of others.flatMap(reasonsOfOther)) if (!all.some((one) => (one.common || one.title) === reason.common)) all.push(reason);
  const rank = ({ look, objects, name }) => [look === "critical", objects > 0, name === "scenario", look === "warning", look !== "routine", true].indexOf(true);
  return all.sort((a, b) => rank(a) - rank(b));
}

/**
 * The status of the page: its `look`, `icon`, `title` and `headline`, all `reasons` not to be calm, and the names of the
 * other scenarios that are `unused`. The facts are:
 *
 * - `scenario`, `counts` and `severities` by verdict, and the `rows` of all objects that need attention
 * - `routine`: the verdicts that are findings, but need no person
 * - `late`: the last reports that were too old to count
 * - `behindMs`: how far the state is behind the present, unless it is current
 * - `notices` and `cluster`: the answers of the API, or null
 * - `agents`: those of GET /v1/agents; `agentsError`: why they cannot be read
 * - `problems`: why an alarm may not get through, from `alerting` in the same answer; `plannedWork`: the silence for all objects
 * - `others`: the other scenarios, from scenarios.js; `othersError`: why it is not known which there are
 * - `unread`: why open incidents cannot be read
 * - `isLost`: may news be missing? `isComplete`: have all facts arrived?
 */
export function status(facts) {
  const { scenario, isLost, isComplete } = facts;
  // Incomplete counts can prove an alarm, but not that nobody reports.
  const known = reasons(facts).filter(({ name }) => isComplete || name !== "nobody");
  // While the service does not respond, other requests fail too. That says nothing about mails or incidents.
  const all = withOthers(known.filter(({ name }) => !isLost || !["mails", "unread", "behind", "alerting"].includes(name)), facts)
    .filter(({ name }) => !isLost || name !== "scenario");
  const calm = isComplete && !isLost && (facts.others ?? []).every((other) => other.facts)
    ? { look: "normal", title: scenario, text: "All is calm" }
    : { look: "lost", title: scenario, text: isLost ? "The present state is not known" : "Reading…" };
  // Maintenance has the calm icon, so it needs all facts, too.
  const worst = all.find(({ name }) => name !== "maintenance" || isLost || calm.look === "normal") ?? calm;
  const look = isLost ? "lost" : worst.look;
  return {
    look,
    icon: ICONS[look],
    title: isLost ? `Not live: ${worst.title}` : worst.title,
    headline: isLost && all.length ? `Last known · ${worst.text}` : worst.text,
    reasons: all,
    unused: (facts.others ?? []).filter((other) => other.facts && isUnused(other.facts)).map((other) => other.name),
  };
}
