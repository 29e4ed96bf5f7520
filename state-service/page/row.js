// Draws the lines of the list: the row of an object, and the line above a group.

import { attempts, perform } from "./acts.js";
import { cutId } from "./cut.js";
import { described } from "./description.js";
import { fieldCells, fieldPhrases } from "./fields.js";
import { ago, amount, badge, clock, count, h, idText, isInMaintenance, number, objectLink, quoted, shade, svg, time, words } from "./show.js";
import { sumOfCurves, trend } from "./storm.js";
import { ballot } from "./votes.js";

/** An object is marked as new for this time. */
const NEW_MS = 60_000;
/** Trouble that is not an alarm looks like this severity. */
const SEVERITIES = { silent: "CRITICAL", tied: "CRITICAL", overruled: "WARNING" };

const severity = (row) => SEVERITIES[row.condition] ?? shade(row.verdict, row.severity);

/** A small picture of the last rates, from zero to the highest, and an arrow if they rise or fall. */
export function curve(rates = []) {
  // A steady line stands in the middle of its row.
  const top = Math.max(1, ...rates) * (trend(rates) ? 1 : 1.7);
  const points = rates.map((rate, i) => `${((60 * i) / (rates.length - 1)).toFixed(1)} ${(15 - (14 * rate) / top).toFixed(1)}`).join("L");
  const [look, sign] = [["falling", "↘"], ["steady", ""], ["rising", "↗"]][trend(rates) + 1];
  return h("span", { class: `spark ${look}` }, rates.length > 1 && [
    svg("svg", { viewBox: "0 0 60 16", preserveAspectRatio: "none", role: "img", "aria-label": look },
      svg("path", { class: "under", d: `M0 16L${points}V16z` }), svg("path", { d: `M${points}` })),
    h("span", { "aria-hidden": "true" }, sign),
  ]);
}

/** The present rate; if it is not known, the peak. */
function rate({ rate, peak }) {
  return rate != null ? amount(rate) : peak != null && h("span", { class: "quiet" }, `peak ${amount(peak)}`);
}

/** How many votes agree with the verdict, or why the votes give no verdict. */
function agents(row) {
  if (row.condition === "silent") return "silent";
  if (row.condition === "overruled") return `${row.dissenting || "most"} against`;
  if (row.isHeld && !row.votes) return "expired";
  if (row.basis === "NO_QUORUM") return row.votes ? `only ${row.votes}` : "silent";
  if (row.basis === "TIE") return `tie of ${row.votes}`;
  return row.agreeing === null || !described.countsVotes ? count(row.votes, "vote") : `${row.agreeing} of ${row.votes}`;
}

const button = (text, about, onclick) => h("button", { type: "button", tabindex: "-1", "aria-label": `${text}: ${about}`, onclick }, text);
const mayBeTaken = (row) => !row.acknowledgement && (row.severity !== "NORMAL" || row.incident);

/** Who takes care of the object, or the button to do so. */
function taken(row) {
  const attempt = attempts.get(row.id);
  if (attempt?.isBusy) return "sending…";
  const { acknowledgement, silence, override } = row;
  const parts = [];
  if (attempt) {
    // The button comes first, so that a long error cannot push it out of the cell.
    const again = button("Try again", `${attempt.what}, ${idText(row.id)}`, attempt.repeat);
    parts.push(again, h("span", { class: "failed", title: attempt.error }, ` ✕ ${attempt.what}: ${attempt.error} `));
  }
  if (acknowledgement) {
    const { operator, note } = acknowledgement;
    const name = h("b", {}, h("bdi", { translate: "no" }, operator ?? "somebody"));
    parts.push(h("span", { title: note }, "✓ ", name, note && [": ", h("bdi", {}, note)]));
  } else if (!attempt && severity(row) === "ROUTINE") {
    parts.push(button("Release", idText(row.id), () => perform([row.id], "release")));
  } else if (!attempt && mayBeTaken(row)) {
    parts.push(button("Acknowledge", idText(row.id), () => perform([row.id], "acknowledge")));
  }
  const tag = ({ note }, ...text) => h("span", { class: "tag", title: note }, ...text);
  if (row.isHeld) parts.push(tag({ note: "It stays until an operator releases it" }, "held"));
  if (override) parts.push(tag(override, "set by ", h("bdi", { translate: "no" }, override.operator ?? "an operator")));
  if (silence) parts.push(tag(silence, "silent until ", time(silence.expires_at_ms, "minute")));
  return parts;
}

export function objectRow(row, { isSelected, isOpen, query, columns }) {
  const id = idText(row.id);
  const name = h("a", { href: objectLink(row.id, query), title: id, "aria-current": isOpen && "true" }, cutId(row.id));
  const classes = [
    isOpen && "open",
    row.isOver && "over",
    !row.isOver && !row.silence && severity(row) !== "NORMAL" && clock.now() - row.since < NEW_MS && "new",
    (row.acknowledgement || row.silence || severity(row) === "NORMAL") && "known",
  ];
  const said = row.isOver ? `no longer ${quoted(row.verdict)}` : words(row.verdict);
  // Only a row with a routine verdict has `until`.
  const end = row.until === null ? "no end" : row.until && ["until ", time(row.until, "minute")];
  const age = end ?? ago(row.since);
  const what = row.kind ?? (row.condition === "alarm" ? said : agents(row));
  const fields = fieldPhrases(columns, row.fields);
  const facts = !columns.hasRates ? [what, ...fields, age] : row.kind ? [rate(row), age, what] : [what, rate(row), ...fields, age];
  const brief = facts.filter(Boolean).map((part, i) => [i > 0 && " · ", part]);
  return h(
    "tr", { "data-id": row.id, class: classes.filter(Boolean).join(" ") || null },
    h("td", { class: "pick" }, h("input", { type: "checkbox", "aria-label": `Select ${id}`, checked: isSelected, tabindex: "-1" })),
    h("td", { class: "name" },
      h("span", { title: said }, badge(row.isOver ? "NORMAL" : isInMaintenance(row) ? "ROUTINE" : severity(row)), h("span", { class: "unseen" }, said, " ")), name,
      h("span", { class: "brief" }, ballot(row.chips), brief)),
    h("td", { class: "rate" }, rate(row)),
    h("td", { class: "curve" }, curve(row.curve)),
    h("td", { class: "kind", translate: "no", title: row.kind }, row.kind),
    fieldCells(columns, row.fields),
    h("td", { class: "since" }, row.isOver ? "over" : end ?? [h("b", {}, ago(row.since)), " ", time(row.since)]),
    h("td", { class: "agents" }, h("div", {}, h("span", { class: "share" }, agents(row)), ballot(row.chips))),
    h("td", { class: "taken" }, row.isOver ? null : taken(row)),
  );
}

export function groupRow(group, { selected, toggle, columns }) {
  const { id, members, objects, taken, since, more, isOpen } = group;
  const name = idText(group.name);
  const picked = members.filter((row) => selected.has(row.id)).length;
  const pick = h("input", { type: "checkbox", "aria-label": `Select all of ${name}`, checked: picked === objects, tabindex: "-1" });
  pick.indeterminate = picked > 0 && picked < objects;
  const free = members.filter(mayBeTaken).map((row) => row.id);
  const onclick = (event) => {
    event.preventDefault();
    toggle();
  };
  const all = group.rate != null && amount(group.rate);
  return h(
    "tr", { "data-id": id, class: "group" },
    h("td", { class: "pick" }, pick),
    h("td", { class: "name" },
      h("a", { href: "#", role: "button", "aria-expanded": String(isOpen), title: name, onclick },
        h("span", { class: "sign", "aria-hidden": "true" }, "›"), h("bdi", { translate: group.condition === "alarm" && "no" }, name)),
      h("span", { class: "number" }, number(objects)), more > 0 && h("span", { class: "tag" }, `show ${number(more)} more`),
      h("span", { class: "brief" }, [all, `${number(taken)} acknowledged`].filter(Boolean).join(" · "))),
    h("td", { class: "rate" }, all),
    h("td", { class: "curve" }, curve(sumOfCurves(members))),
    h("td", { class: "kind" }),
    fieldCells(columns, null),
    h("td", { class: "since" }, h("b", {}, ago(since)), " ", time(since)),
    h("td", { class: "agents" }),
    h("td", { class: "taken" },
      free.length > 0 && button(`Acknowledge ${number(free.length)}`, name, () => perform(free, "acknowledge")),
      taken > 0 && h("span", { class: "tag", title: `${number(taken)} acknowledged` }, `✓ ${number(taken)}`)),
  );
}
