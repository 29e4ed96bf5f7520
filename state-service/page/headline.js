// Draws the headline: the worst reason not to be calm, the totals of all alarms, and the other reasons.

import { shortened } from "./cut.js";
import { ago, amount, h, idText, isCause, isInMaintenance, looks, number, time, unit } from "./show.js";
import { census } from "./status.js";
import { sumOfCurves, totals, trend } from "./storm.js";

export const SIGNS = { critical: "▲", warning: "◆", unknown: "?", routine: "■", normal: "●", lost: "✕" };
const MOST_KINDS = 3;
/** A long name must leave room for what is wrong. */
const MAX_NAME = 40;

/** The totals of the rows in trouble. */
function storm(rows) {
  const { objects, taken, since, rate, kinds } = totals(rows);
  const others = kinds.length > MOST_KINDS ? ` and ${number(kinds.length - MOST_KINDS)} more` : "";
  const way = ["falling", "", "rising"][trend(sumOfCurves(rows)) + 1];
  return [
    rate != null && !isCause(kinds[0]) && [h("b", {}, amount(rate)), objects > 1 && (unit.isRate() ? " in all" : " at most"), way && `, ${way}`],
    ["since ", h("b", {}, time(since, "minute")), ` (${ago(since)})`],
    objects > 1 ? [h("b", {}, number(taken)), ` of ${number(objects)} acknowledged`]
      : taken ? ["acknowledged by ", h("b", {}, h("bdi", { translate: "no" }, rows[0].acknowledgement.operator ?? "somebody"))] : "not acknowledged",
    kinds.length > 0 && [h("bdi", { translate: "no" }, kinds.slice(0, MOST_KINDS).join(", ")), others],
  ];
}

/** The content of the headline. `status` comes from status.js. */
export function headline({ look, headline, reasons, unused }, { rows, counts, severities, query, mentions, scenarios, scenario, question }) {
  const [worst, ...others] = reasons;
  const troubled = (worst?.rows ?? rows).filter((row) => row.condition && row.condition === worst?.name && !isInMaintenance(row))
    .filter((row) => !worst.verdict || row.verdict === worst.verdict);
  const hasAlarms = Object.keys(counts).some((verdict) => counts[verdict] && looks(severities[verdict]).rank < 2);
  const elsewhere = unused.length ? `no reports in ${unused.join(", ")}` : `no alarm in ${scenarios} scenarios`;
  const facts = worst?.url
    ? [worst.detail, h("a", { href: `${worst.url}#${worst.link ?? "/"}` }, "Open that scenario")]
    : troubled.length
      ? storm(troubled)
      : [worst?.detail, worst?.name !== "nobody" && !hasAlarms && census(counts), look === "normal" && scenarios > 1 && elsewhere];
  const reason = ({ look, title, text, detail, link, url }) => {
    const href = url ? `${url}#${link ?? "/"}` : link && `#${link}${query()}`;
    return h(href ? "a" : "span", { class: `chip ${look}`, title: detail ?? text, href }, `${SIGNS[look]} ${title.replace(/[()]/g, "")}`);
  };
  // A single object is named.
  const [before, after] = headline.split(/(?<!\d|,)1 object\b/);
  const isOne = troubled.length === 1 && after !== undefined;
  const said = isOne ? [before, h("bdi", { dir: "ltr", translate: "no" }, shortened(idText(troubled[0].id), MAX_NAME)), after] : headline;
  return [
    h("span", { class: `emblem ${look}`, "aria-hidden": "true" }, SIGNS[look]),
    h("p", { class: "question", title: question }, h("span", { translate: "no" }, "shared-state"), question && h("span", {}, " asks its agents"), ": ", h("b", {}, question ?? scenario)),
    h("h1", { title: headline }, said),
    h("p", { class: "totals" }, facts.filter(Boolean).map((fact) => h("span", {}, fact))),
    h("p", { class: "reasons" }, others.map(reason), mentions.map((text) => h("a", { class: "chip mention", href: `#/silences${query()}` }, text))),
  ];
}
