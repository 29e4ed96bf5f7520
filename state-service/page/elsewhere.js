// Shows trouble outside of the list: a tab for each scenario, the alarms of the other scenarios, and a site's other incidents.

import { SIGNS } from "./headline.js";
import { hostOf } from "./search.js";
import { ago, ask, badge, fill, h, idText, number, objectLink, words } from "./show.js";
import { status } from "./status.js";
import { ORDERS } from "./storm.js";
import { row } from "./watch.js";

/** @import {Installation, Row, Scenario} from "./scenarios.js" */

/** Number of objects that the first page names for each other scenario, and that a site's view names. */
const [MAX_ALARMS, MAX_RELATED] = [5, 20];

/** @param {HTMLElement} element @param {Scenario[]} scenarios @param {object} ownFacts those of the current one, for status.js */
export function drawTabs(element, scenarios, ownFacts) {
  const wasHidden = element.hidden;
  element.hidden = scenarios.length < 2;
  if (element.hidden) return;
  fill(element, scenarios.map(({ name, url, current, facts, error }) => {
    const { look, headline, reasons } = current || (facts && !error)
      ? status(current ? ownFacts : { ...facts, isComplete: true })
      : { look: "lost", headline: error ? `Cannot be read: ${error}` : "Reading…", reasons: [] };
    const troubled = reasons.reduce((sum, reason) => sum + (reason.objects ?? 0), 0);
    return h("a", { href: `${url}#/`, class: look, title: headline, "aria-current": current && "page" },
      h("span", { class: "sign", role: "img", "aria-label": headline }, SIGNS[/** @type {keyof typeof SIGNS} */ (look)]),
      h("bdi", { translate: "no" }, name), troubled > 0 && h("b", {}, number(troubled)));
  }));
  // A phone has no room for all tabs.
  if (wasHidden) element.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
}

/** @param {HTMLElement} element @param {Installation["links"]} links */
export function drawLinks(element, links) {
  element.hidden = !links.length;
  const here = location.origin + location.pathname;
  fill(element, links.map(({ name, url }) => h("a", { href: url, rel: "noreferrer", "aria-current": url === here && "page" }, name)));
}

/** @param {Scenario} scenario @param {Row} row */
function incidentLine({ name, url }, { id, condition, alarm, severity, incident, since, acknowledgement, silence }) {
  const isAlarm = condition === "alarm";
  const facts = [name, isAlarm && `for ${ago(since)}`, acknowledgement && `acknowledged by ${acknowledgement.operator ?? "somebody"}`, silence && "silenced"];
  const said = isAlarm ? words(alarm) : `${words(alarm)}, ${condition === "overruled" ? "overridden" : condition ? `agents ${condition}` : "recovering"}`;
  return h("li", {}, h("a", { href: url + objectLink(id) },
    badge(silence ? "ROUTINE" : isAlarm ? severity : (condition && incident?.severity) || "WARNING", h("b", {}, said)), " ",
    h("bdi", { dir: "ltr", translate: "no" }, idText(id)), " ", h("span", { class: "quiet" }, facts.filter(Boolean).join(" · "))));
}

/** @param {string} title @param {unknown[]} lines */
const section = (title, lines) =>
  h("section", { class: "elsewhere", "aria-label": title, hidden: !lines.length }, lines.length > 0 && [h("h2", {}, title), h("ul", {}, lines)]);

/** The most serious objects of the other scenarios. @param {Scenario[]} others */
export function otherAlarms(others) {
  return section("In other scenarios", others.flatMap((scenario) => {
    const rows = scenario.error ? [] : [...(scenario.facts?.rows ?? [])].sort(ORDERS.time);
    const more = rows.length > MAX_ALARMS ? [h("li", {}, h("a", { href: `${scenario.url}#/`, class: "more" }, `More in ${scenario.name}`))] : [];
    return [...rows.slice(0, MAX_ALARMS).map((one) => incidentLine(scenario, one)), ...more];
  }));
}

/** Reads the open incidents of an object's host in all scenarios, except its own. @param {Installation} installation @param {string} id */
export async function readRelated(installation, id) {
  const match = hostOf(id);
  if (!match) return [];
  const query = new URLSearchParams({ incident: "open", match, limit: String(MAX_RELATED), stale: "1d" });
  return installation.readEach(async (url) => {
    /** @type {{object_id: string}[]} */
    const states = (await ask(`${url}v1/objects?${query}`)).body.objects;
    return states.filter((state) => url || state.object_id !== id).map((state) => row(state, {}, undefined));
  });
}

/** @param {Awaited<ReturnType<typeof readRelated>>} results */
export function relatedIncidents(results = []) {
  return section("Other open incidents of this site", results.flatMap(({ scenario, value, error }) =>
    value?.map((one) => incidentLine(scenario, one)) ?? h("li", { class: "failed" }, `Not known for ${scenario.name || "this scenario"}: ${error}`)));
}
