// Connects the parts of the page: the address, the header, the keys, and the views.

import { Form, endButtons, mayOperate, objectChanged, operator, perform } from "./acts.js";
import { AgentsView, readAgents, stillLate } from "./agents.js";
import { Alarms } from "./alarms.js";
import { Bell, isWorse, stayAwake } from "./bell.js";
import { ClusterView, readNotices } from "./cluster.js";
import { markCutRows } from "./cut.js";
import { readDescription } from "./description.js";
import { drawLinks, drawTabs, otherAlarms } from "./elsewhere.js";
import { headline } from "./headline.js";
import { showKeys } from "./help.js";
import { Incidents, endMs } from "./incidents.js";
import { List } from "./list.js";
import { planMaintenance } from "./maintenance.js";
import { NIGHT_MS, Night, caveat } from "./night.js";
import { ObjectView } from "./object.js";
import { Overview } from "./overview.js";
import { Poll, failure } from "./poll.js";
import { Installation, summaryOf } from "./scenarios.js";
import { hasWildcard, isPattern } from "./search.js";
import { ask, badge, canAlarm, clock, count, duration, fill, h, idText, looks, number, objectLink, objectPath, shade, time, unit, verdictsOf, words } from "./show.js";
import { Silences, SilencesView, isFromPattern, mentions } from "./silences.js";
import { status } from "./status.js";
import { IncidentView } from "./story.js";
import { Timeline, fit } from "./timeline.js";
import { silent } from "./votes.js";
import { Watch } from "./watch.js";

const SUMMARY_MS = 5_000;
/**
 * The page begins to watch UNDETERMINED objects only if there are at most this many. If all agents fall silent, every
 * object becomes UNDETERMINED.
 */
const MOST_UNKNOWN = 1_000;
/** The least pause between two drawings. */
const REDRAW_MS = 100;
const CLUSTER_MS = 10_000;
const AGENTS_MS = 5_000;
/** How long the result of an act stays, with its button to undo it. */
const UNDO_MS = 20_000;
/** Height of the lines of the timeline above the list, in pixels. */
const LANES = 112;
/** With more rows in the list than this, the other objects are not shown below it. */
const FEW_ROWS = 10;
/** The same for the number of all objects. Of so many, the first few say nothing, and they would delay the alarms. */
const FEW_OBJECTS = 1_000;
/** The rules change only when the service restarts. */
const DESCRIPTION_MS = 60_000;
const OPERATOR_MS = 10_000;
/** How long a text for screen readers stays. */
const NEWS_MS = 10_000;

/** The views in the panel that have a link in the header, by their path. */
const PANELS = new Map([["/silences", SilencesView], ["/agents", AgentsView], ["/cluster", ClusterView]]);

const element = (id) => document.getElementById(id);

const page = {
  /** The scenario, the severity of each verdict, and late reports; null until GET /v1/summary has answered. */
  summary: null,
  /** The current number of objects with each verdict. */
  counts: {},
  /** The rows of all objects that need attention. */
  rows: [],
  /** The parameters of the address. */
  filter: { verdict: null, find: "" },
  openId: null,
  incidentId: null,
  /** What the notifier says; null if the service knows no notifier, undefined until it has answered. */
  notices: undefined,
  /** The last answer of GET /v1/cluster, which lists the other instances. The page needs it when this one has ended. */
  cluster: null,
  /** At least the agents that are expected or muted; undefined until the first answer. */
  agents: undefined,
  agentsError: "",
  /** Why an alarm may not get through. */
  problems: [],
  /** The present or next silence for all objects. */
  plannedWork: null,
  installation: new Installation({ changed, alarmed: (rows) => alarms.push(...rows) }),
  watch: new Watch(transition),
  alarms: new Alarms(() => page.watch.severities, alarmsRead),
  incidents: new Incidents(changed),
  timelineActs: {
    open: ({ id }) => (location.hash = `#/incidents/${encodeURIComponent(id)}${query()}`),
    zoom: (from, until) => (location.hash = `#/night${query({ ...page.filter, span: null, from, until })}`),
  },
  changed,
  query,
  path,
  waiting,
  isLost,
  hasTrouble: () => trouble !== "",
};
page.silences = new Silences(page.installation, () => {
  panel?.render();
  changed();
});
const list = new List(page);
const overview = new Overview(page, element("overview"));
const night = new Night(page, element("night"));
const timeline = new Timeline(page.timelineActs);
const bell = new Bell();
const selection = new Form(page, () => [...list.selected]);
/** The view in the panel, with the address it was opened for. */
let panel = null;
let panelPath = "";
/** Why the counts are missing or incomplete; empty if they are complete. */
let trouble = "";
/** Did the service answer while the watch was lost? */
let isSilent = false;
let redraw = 0;
/** When the page was last drawn for a change, in ms since it was opened. */
let drawnMs = -REDRAW_MS;
/** Alarms that were not announced yet. */
let alarms = [];
/** The time away after which the archive was read again, and the one that the operator has dismissed. */
const away = { read: null, dismissed: null };

/** Draws the page soon. Hidden pages are drawn too, because their title shows the number of attacks. */
function changed() {
  redraw ||= setTimeout(() => {
    redraw = 0;
    draw();
    drawnMs = performance.now();
    // Browsers run the repeated timers of a hidden page only once a minute.
    if (document.hidden) announce();
  }, drawnMs + REDRAW_MS - performance.now());
}

/** Tells screen readers something. */
function say(text) {
  const line = h("p", {}, text);
  element("news").append(line);
  setTimeout(() => line.remove(), NEWS_MS);
}

function transition(old, fresh) {
  if (fresh?.version !== old?.version) objectChanged((fresh ?? old).id);
  if (old || fresh) page.alarms.take((fresh ?? old).id, fresh);
  if (fresh) page.incidents.take(fresh.id, fresh.incident);
  if (page.watch.wasLive && isWorse(old, fresh)) alarms.push(fresh);
  if (fresh?.id === page.openId && fresh) panel?.read?.();
  changed();
}

function alarmsRead(askedMs) {
  if (askedMs) page.incidents.update(page.alarms.present, askedMs);
  changed();
}

/** The filter as the query of an address. */
function query(filter = page.filter) {
  const given = Object.entries(filter).filter(([, value]) => value);
  return given.length ? `?${new URLSearchParams(given)}` : "";
}

function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Does the address show "Last night" instead of the list? */
const isNight = () => panelPath === "/night" || panelPath.startsWith("/incidents/");

/** Reads the address: `#/objects/<id>?verdict=CLEAR&find=shop`, `#/night?span=24h`, `#/incidents/<id>`, one of `PANELS`, or `#/`. */
function navigate() {
  const [, path, search] = /^#?([^?]*)\??(.*)$/s.exec(location.hash);
  const given = new URLSearchParams(search);
  const names = ["verdict", "find", "field", "group", "sort", "span", "from", "until"];
  const filter = Object.fromEntries(names.map((name) => [name, given.get(name) || null]));
  filter.find ??= "";
  const isOtherList = ["verdict", "find", "field"].some((name) => filter[name] !== page.filter[name]);
  page.filter = filter;
  if (isOtherList) {
    list.reset();
    fill(element("no-exact"), []);
    if (element("find").value.trim() !== filter.find) element("find").value = filter.find;
  }
  if (path !== panelPath) {
    const { activeElement } = document;
    const wasInPanel = element("panel").contains(activeElement);
    const [closed, closedId, closedPath] = [panel, page.openId, panelPath];
    panel?.close();
    panelPath = path;
    const idAfter = (start) => (path.startsWith(start) ? decode(path.slice(start.length)) : null);
    [page.openId, page.incidentId] = [idAfter("/objects/"), idAfter("/incidents/")];
    if (page.openId) panel = new ObjectView(page, page.openId);
    else if (page.incidentId) panel = new IncidentView(page, page.incidentId);
    else panel = PANELS.has(path) ? new (PANELS.get(path))(page) : null;
    [element("list").hidden, element("night").hidden] = [isNight(), !isNight()];
    element("panel").hidden = !panel;
    element("panel").replaceChildren(...(panel?.elements ?? []));
    element("panel").scrollTop = 0;
    if (panel) element("panel").focus();
    if (closed && !panel && (wasInPanel || activeElement === document.body)) {
      (isNight() ? element("night") : closedId ? overview.link(closedId) ?? list.link(closedId) : element(PANELS.has(closedPath) ? `to-${closedPath.slice(1)}` : "to-now")).focus();
    }
  }
  changed();
}

function draw() {
  const { watch, summary } = page;
  drawLive();
  drawTools();
  if (!summary) return fill(element("rest"), [waiting()]);
  const counts = { ...summary.objects };
  for (const verdict of watch.known) counts[verdict] = 0;
  for (const { verdict } of watch.objects.values()) if (watch.known.includes(verdict)) counts[verdict] += 1;
  page.counts = counts;
  // The rates wait for the first states, which the first screen needs.
  if (!page.alarms.isRead && (watch.wasLive || isLost())) page.alarms.hurry();
  page.rows = page.alarms.rows(watch.objects);
  drawVerdicts(counts);
  drawStatus();
  if (document.hidden) return;
  markCutRows();
  if (watch.away !== away.read) {
    page.incidents.forget();
    overview.forget();
  }
  away.read = watch.away;
  if (isNight()) {
    overview.hide();
    return night.render();
  }
  list.render();
  drawOverview();
  drawTimeline();
  // Selected objects can leave the list while somebody types a reason. Without the field, the letters would be commands.
  const isInUse = list.selected.size > 0 || document.activeElement === selection.note;
  element("selected").hidden = !isInUse;
  if (!isInUse) return selection.reset();
  const selected = list.all.filter((row) => list.selected.has(row.id));
  selection.isRoutine = selected.length > 0 && selected.every((row) => summary.routine.includes(row.verdict));
  selection.isHeld = selected.length > 0 && selected.every((row) => row.isHeld);
  selection.hasHeld = selected.some((row) => row.isHeld);
  selection.incidents = new Map(selected.map((row) => [row.id, row.incident?.id ?? null]));
  selection.render();
  const withOwnSilence = (row) => (isFromPattern(row.silence, page.silences.value?.patterns) ? { ...row, silence: null } : row);
  fill(element("ends"), endButtons(selected.map(withOwnSilence)));
}

/** Draws the icon, the title and the headline. */
function drawStatus() {
  const { summary: { scenario, question, severities, routine, late, behindMs }, counts, rows, notices, cluster, agents, agentsError, problems, plannedWork, alarms, watch, installation } = page;
  // The counts of verdicts that are not watched are some seconds old. So they can lack the objects whose alarms have ended.
  const isCounted = Object.values(counts).some(Boolean) || !Object.values(page.summary.objects).some(Boolean);
  const isComplete = watch.wasLive && alarms.isRead && notices !== undefined && agents !== undefined && isCounted && !trouble;
  const own = { scenario, severities, routine, late: stillLate(late, page), behindMs, counts, rows, notices, cluster, agents, agentsError, problems, plannedWork, unread: alarms.error, isLost: isLost(), isComplete };
  const now = status({ ...own, others: installation.others, othersError: installation.error, isComplete: isComplete && installation.isListed });
  document.title = now.title;
  const icon = `page/${now.icon}.svg`;
  if (element("icon").getAttribute("href") !== icon) element("icon").setAttribute("href", icon);
  element("headline").className = now.look;
  fill(element("headline"), headline(now, { rows, counts, severities, query, mentions: isLost() ? [] : mentions(page.silences.value), scenarios: installation.all.length, scenario, question }));
  drawTabs(element("scenarios"), installation.all, own);
  drawLinks(element("links"), installation.links);
}

/** Draws what is below the list. While no object is in trouble, the overview takes the place of the timeline. */
function drawOverview() {
  const { filter: { verdict }, summary, counts, rows, watch, installation } = page;
  const find = page.filter.find || page.filter.field;
  const hasHistory = canAlarm(summary.severities);
  const isCalm = ![...rows, ...list.shown].some((row) => row.condition);
  timeline.element.hidden = !hasHistory || (isCalm && !verdict && (Boolean(find) || !list.shown.length));
  fill(element("elsewhere"), verdict || find ? [] : [otherAlarms(installation.others)]);
  const objects = Object.values(page.summary.objects).reduce((sum, some) => sum + some, 0);
  const hasRoom = rows.length <= FEW_ROWS && objects <= FEW_OBJECTS;
  const isShown = !verdict && (find || (hasHistory && (isCalm || hasRoom) && watch.wasLive && Object.values(counts).some(Boolean)));
  if (isShown) overview.render(list.all.map((row) => row.id), hasHistory);
  else overview.hide();
}

/** Draws the picture above the list: the present storm, or else the last night. */
function drawTimeline() {
  const { incidents: store, alarms, watch } = page;
  if (timeline.element.hidden) return;
  const nowMs = clock.now();
  // The list comes first, because reading the archive keeps the service busy.
  if (watch.live && alarms.isRead) store.need(nowMs - NIGHT_MS);
  const all = store.between(nowMs - NIGHT_MS, null);
  const open = all.filter((one) => endMs(one) === null);
  const [from] = fit(open.length ? open : all, nowMs - NIGHT_MS, nowMs);
  const empty = caveat(store) || (store.isRead ? `No incident in the last ${duration(NIGHT_MS)}` : "");
  timeline.render({ incidents: store.between(from, null), sums: alarms.sums, from, until: nowMs, height: LANES, isFixed: true, empty });
}

/** Draws the links of the header, the bell, the result of the last act, and when the page was away. */
function drawTools() {
  const view = isNight() ? "night" : PANELS.has(panelPath) ? panelPath.slice(1) : "now";
  for (const [name, path] of [["now", "/"], ["night", "/night"], ["silences", "/silences"], ["agents", "/agents"], ["cluster", "/cluster"]]) {
    element(`to-${name}`).href = `#${path}${query()}`;
    element(`to-${name}`).ariaCurrent = name === view ? "page" : null;
  }
  Object.assign(element("bell"), { title: bell.text, ariaPressed: String(bell.isOn) });
  if (Date.now() - operator.last?.atMs > UNDO_MS) operator.last = null;
  const { text, isFailed, undo } = operator.last ?? {};
  element("toast").hidden = !text;
  fill(element("toast"), [h("span", { class: isFailed ? "failed" : null }, text), h("button", { type: "button", hidden: !undo, title: "Undo  u", onclick: undo }, "Undo")]);
  const gap = page.watch.away;
  element("away").hidden = gap === away.dismissed;
  if (!gap) return;
  const dismiss = () => {
    away.dismissed = gap;
    changed();
  };
  fill(element("away"), [
    h("span", {}, "This page was away from ", time(gap.from, "minute"), " to ", time(gap.until, "minute"), "."),
    h("a", { href: `#/night${query({ from: gap.from, until: gap.until })}` }, "What happened then"),
    h("button", { type: "button", onclick: dismiss }, "Dismiss"),
  ]);
}

/** Can the page not show all current states? While it connects, it is neither live nor lost. */
function isLost() {
  return page.watch.lost || (!page.watch.live && trouble !== "");
}

function drawLive() {
  const { live, heardMs } = page.watch;
  const why = reason();
  document.body.className = isLost() ? "lost" : live && why ? "partly" : "";
  const text = live
    ? ["● live", why && `, but ${why}`]
    : isLost()
      ? ["✕ NOT LIVE", heardMs && [", last news ", time(heardMs, "second")], why && `: ${why}`]
      : ["Connecting…"];
  fill(element("live"), [h("span", { title: why }, text)]);
  const links = isLost() ? others() : [];
  element("others").hidden = !links.length;
  fill(element("others"), [h("span", {}, "Continue on another instance:"), ...links]);
}

/** Why the page is not live, or lacks something; empty if all is well. */
const reason = () => trouble || (page.watch.lost && isSilent ? "no updates from Kafka" : "");

/** What stands in the place of the list until there is something to show. */
function waiting() {
  const why = reason();
  return h("p", { class: why && "failed" }, why ? `✕ Cannot read the objects: ${why}` : "Reading…");
}

/** Links to the same view at the other instances. */
function others() {
  const { instance, instances = [] } = page.cluster ?? {};
  return instances
    .filter(({ id, present, endpoint }) => present && id !== instance && /^https?:\/\/[^\s/]/.test(endpoint))
    .map(({ id, endpoint }) => h("a", { href: `${endpoint.replace(/\/$/, "")}/${location.hash}`, title: endpoint }, id));
}

/** Reads the other instances, the standbys and what the notifier says regularly. */
async function readCluster() {
  const cluster = await ask("v1/cluster").then(({ body }) => (page.cluster = body), () => null);
  if (cluster) page.notices = await readNotices();
  changed();
  setTimeout(readCluster, cluster ? CLUSTER_MS : 1_000);
}

/**
 * Is the list hidden? A narrow screen shows either the list or the panel, so a change of the filter closes the panel
 * there.
 */
const isListHidden = () => !element("list").clientWidth;

/** The path of an address that changes only the filter of the list. */
function path() {
  return isListHidden() ? "/" : panelPath || "/";
}

function drawVerdicts(counts) {
  const severity = (verdict) => shade(verdict, page.summary.severities[verdict]);
  const { verdict: chosen } = page.filter;
  const link = (verdict, ...text) => {
    const isChosen = (chosen ?? null) === verdict;
    // A second click on a verdict ends the filter.
    const filter = { ...page.filter, verdict: isChosen ? null : verdict };
    return h("a", { href: `#${path()}${query(filter)}`, "aria-current": isChosen && "true", class: verdict && !counts[verdict] ? "none" : null }, ...text);
  };
  const verdicts = Object.keys(counts).sort((a, b) => looks(severity(a)).rank - looks(severity(b)).rank);
  fill(element("verdicts"), verdicts.map((verdict) =>
    link(verdict, badge(severity(verdict), h("b", {}, number(counts[verdict])), " ", h("span", { class: "word" }, words(verdict))))));
}

/** Reads the counts, and watches all verdicts that are not normal. */
async function readSummary() {
  try {
    const { body } = await ask("v1/summary?stale=1d&partial=true");
    unit.text = body.unit ?? "/s";
    page.summary = summaryOf(body);
    verdictsOf.routine = page.summary.routine;
    verdictsOf.normal = body.verdicts.find((one) => one.severity === "NORMAL" && !one.routine)?.verdict;
    page.watch.severities = page.summary.severities;
    const watched = body.verdicts.filter(({ verdict, severity, objects }) => {
      // A verdict that is already watched has twice the limit. Otherwise, the page could start and stop watching it all
      // the time.
      const most = page.watch.verdicts.includes(verdict) ? 2 * MOST_UNKNOWN : MOST_UNKNOWN;
      return severity ? severity !== "NORMAL" : objects <= most;
    }).map(({ verdict }) => verdict);
    // Incomplete counts are too low to change what is watched. They are used only if nothing is watched yet.
    const isKnown = !body.partial || !page.watch.verdicts.length;
    if (isKnown && watched.join() !== page.watch.verdicts.join()) page.watch.follow(watched);
    [trouble, isSilent] = [body.partial ? "some objects cannot be read" : "", page.watch.lost];
  } catch (error) {
    trouble = error.status ? error.message : "the service does not respond";
  }
  changed();
  setTimeout(readSummary, page.watch.live && !trouble ? SUMMARY_MS : 1_000);
}

/** Reads the operator's name and roles regularly, because the access file can change. */
async function readOperator() {
  await ask("v1/me").then(({ body }) => (operator.me = body), () => {});
  setTimeout(readOperator, operator.me ? OPERATOR_MS : 1_000);
}

/** Tells screen readers and the bell of new alarms, in one sentence if there are many. */
function announce() {
  if (!alarms.length) return;
  const text = (some) => `${some.length === 1 ? idText(some[0].id) : count(some.length, "object")}: ${words(some[0].verdict)}`;
  say(text(alarms));
  const loud = alarms.filter((row) => !row.silence && !row.acknowledgement);
  if (loud.length) bell.ring(text(loud));
  alarms = [];
}

/** Keys that move the focus by a number of rows. Only these repeat while they are held down. */
const MOVES = { j: 1, ArrowDown: 1, k: -1, ArrowUp: -1 };
const KEYS = {
  x: () => {
    const place = list.current();
    if (place >= 0) list.pick(place, !list.objectsAt(place).every(({ id }) => list.selected.has(id)));
  },
  "*": () => list.pickAll(),
  a: () => act("acknowledge"),
  s: () => act("silence"),
  o: () => act("override"),
  m: () => mayOperate() && page.installation.isListed && planMaintenance(page.installation, chosenNames()),
  g: () => (location.hash = `#/agents${query()}`),
  c: () => (location.hash = `#/cluster${query()}`),
  n: () => (location.hash = `#${isNight() ? "/" : "/night"}${query()}`),
  u: () => operator.last?.undo?.(),
  "?": showKeys,
  "/": () => element("find").focus(),
  Escape: () => {
    if (list.selected.size && !isListHidden()) {
      list.selected.clear();
      changed();
    } else location.hash = `#${page.incidentId ? "/night" : "/"}${query()}`;
  },
};

/** What the form for maintenance begins with: the selection, the open object, or the pattern in the search. */
function chosenNames() {
  if (list.selected.size && !isListHidden()) return [...list.selected];
  return page.openId ? [page.openId] : [page.filter.find].filter(isPattern);
}

/** Acknowledges at once. The other acts need more input, so this opens the form. */
function act(what) {
  if (isNight()) return;
  const line = list.shown[list.current()];
  if (line?.members && !list.selected.size) list.pick(list.current(), true);
  // Ignore the selection while the list is hidden.
  const isBulk = list.selected.size > 0 && !isListHidden();
  const id = line?.id ?? page.openId;
  if (!isBulk && !id) return;
  if (!isBulk && id === page.openId && panel.form.isUnknown && what !== "override") return;
  if (!isBulk && what === "acknowledge") {
    list.keepInPlace(id);
    return perform([id], what);
  }
  if (!isBulk && page.openId !== id) {
    location.hash = objectLink(id, query());
    navigate();
  }
  // The form of a new selection does not know its objects yet, and cannot have the focus while it is hidden.
  draw();
  const form = isBulk ? selection : panel.form;
  if (!form.choose(what)) return;
  if (what === "acknowledge") return form.element.requestSubmit();
  form.note.focus();
}

document.addEventListener("keydown", (event) => {
  const { target, key } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented || target.closest("dialog")) return;
  if (target.matches("input:not([type=checkbox]), select, textarea")) {
    if (key === "Escape") {
      // The browser would clear the search field after it has lost the focus, without an `input` event.
      event.preventDefault();
      target.blur();
    }
    return;
  }
  if (key === "Enter" && target.matches("#rows tr:not(.group) a")) {
    // Open the object, and go on reading there. Esc leads back to the row.
    event.preventDefault();
    location.hash = target.getAttribute("href");
    navigate();
    element("panel").focus();
    return;
  }
  // In the panel, the arrows scroll.
  const isMove = Object.hasOwn(MOVES, key) && !isNight() && !(key.startsWith("Arrow") && element("panel").contains(target));
  // A selection in a hidden list would be acted on later by surprise.
  if ((!isMove && !Object.hasOwn(KEYS, key)) || (["x", "*"].includes(key) && isListHidden())) return;
  event.preventDefault();
  if (isMove) list.move(MOVES[key]);
  else if (!event.repeat) KEYS[key]();
});

element("find").addEventListener("input", (event) => {
  history.replaceState(null, "", `#${path()}${query({ ...page.filter, find: event.target.value.trim() })}`);
  navigate();
});
element("find").addEventListener("keydown", ({ key, target, isComposing }) => {
  if (key === "Enter" && !isComposing && target.value.trim()) openExactName(target.value.trim());
});

/** Opens the object with this name, in any spelling that the service accepts. Otherwise, the operator chooses among all matches. */
async function openExactName(text) {
  const isListed = page.rows.some((row) => row.id === text);
  const found = isListed ? { id: text } : await ask(`${objectPath(text)}?stale=1d`).then(({ body }) => ({ id: body.object_id }), (error) => ({ error }));
  if (element("find").value.trim() !== text) return;
  location.hash = found.id ? objectLink(found.id, query()) : `#/${query({ ...page.filter, verdict: null, field: null })}`;
  navigate();
  if (found.id) return element("panel").focus();
  draw();
  element("scroll").focus();
  if (hasWildcard(text)) return;
  const isUnknown = found.error.status === 404 || found.error.status === 400;
  const mayCreate = found.error.status === 404 && page.summary?.routine.length > 0;
  fill(element("no-exact"), [h("span", {},
    isUnknown ? `No object has exactly the name “${idText(text)}”. ` : `Cannot look for this name: ${failure(found.error)}. `,
    mayCreate && h("a", { href: objectLink(text, query()) }, "Set its verdict"))]);
}
element("bell").onclick = () => {
  bell.toggle().then(changed);
  changed();
};
element("keys").onclick = showKeys;
for (const name of ["click", "keydown"]) document.addEventListener(name, () => bell.prepare());

selection.onDone = (ids) => {
  for (const id of ids) list.selected.delete(id);
  // The form disappears with the selection, and the focus would be lost with it.
  const { activeElement } = document;
  const isLost = activeElement === document.body || element("selected").contains(activeElement);
  // A row of several would be at the end of the list, and the list would stay there.
  const next = ids.length === 1 ? list.link(ids[0]) : element("scroll");
  if (!list.selected.size && isLost) next.focus({ preventScroll: true });
};
element("selected").prepend(selection.element);
element("scroll").prepend(timeline.element);
Object.assign(operator, {
  say,
  changed() {
    panel?.form?.render();
    changed();
  },
  acted() {
    // The watch does not tell of objects whose verdict stays normal.
    page.alarms.hurry();
    list.refresh();
    overview.refresh();
    page.silences.refresh();
    if (panel instanceof AgentsView) panel.read();
    operator.changed();
  },
});
addEventListener("hashchange", () => {
  navigate();
  // A view was not drawn while it was hidden, so its content is old.
  draw();
});
// A page that the browser keeps for its Back button must not hold one of the six connections that all scenarios share.
addEventListener("pagehide", () => page.watch.suspend());
document.addEventListener("visibilitychange", () => {
  page.watch.check();
  changed();
});
setInterval(() => {
  announce();
  if (!document.hidden) {
    panel?.render();
    changed();
  }
}, 1_000);
stayAwake();
navigate();
readSummary();
readCluster();
new Poll(async () => {
  const { silentAgents, ...facts } = await readAgents();
  silent.agentIds = silentAgents;
  Object.assign(page, facts);
}, AGENTS_MS, changed);
readOperator();
new Poll(readDescription, DESCRIPTION_MS, changed);
