// The list of objects. Watched verdicts come from the watch; all others are read from the API, page by page.

import { attempts, objectChanged } from "./acts.js";
import { described } from "./description.js";
import { columnsOf, fieldFilter, fieldHeads, hasField } from "./fields.js";
import { written } from "./names.js";
import { groupRow, objectRow } from "./row.js";
import { TYPING_MS, isPattern, searchFilter } from "./search.js";
import { ago, ask, canAlarm, count, fill, h, morph, number, objectPath, quoted, time, unit } from "./show.js";
import { ORDERS, lines } from "./storm.js";
import { row } from "./watch.js";
import { firstSteps } from "./welcome.js";

/** Number of rows that are shown at first, and that each click on "Show more" adds. */
const STEP = 300;
/** Number of objects that are read from the API at once. */
const PAGE = 100;
/** A row on the screen is read again after this time, because votes change without a transition. */
const REREAD_MS = 5_000;
/** Taps on a row are ignored for this time after the row has moved, because the finger was aiming at another row. */
const MOVED_MS = 300;
/** While somebody uses a finger, the rows move at most this often. Otherwise, most taps during a storm would be ignored. */
const STILL_MS = 1_000;

/**
 * Arranges sorted rows so that pinned rows, which are under the mouse or have the focus, stay where they are shown. A
 * row that has left the list stays only if it is pinned, or if a pinned row would move up without it.
 */
export function arrange(rows, shown, pinned) {
  const places = shown.map((row, place) => ({ row, place })).filter(({ row }) => pinned.has(row.id));
  if (!places.length) return rows;
  const fresh = new Map(rows.map((row) => [row.id, row]));
  let others = rows.filter((row) => !pinned.has(row.id));
  const missing = places.at(-1).place + 1 - places.length - others.length;
  if (missing > 0) {
    const left = shown.filter((row) => !fresh.has(row.id) && !pinned.has(row.id));
    others = [...others, ...left.slice(0, missing).map((row) => ({ ...row, isOver: true }))];
  }
  for (const { row, place } of places) others.splice(place, 0, fresh.get(row.id) ?? { ...row, isOver: true });
  return others;
}

export class List {
  /** Ids of the selected objects. */
  selected = new Set();
  /** The rows that are shown, in their order. The line above a group is a row with `members`. */
  shown = [];
  /** The rows of all objects that the filter lets through. */
  all = [];

  #page;
  #limit = STEP;
  #columns = columnsOf([]);
  /** What was read from the API for a verdict that is not watched. */
  #read = null;
  /** When a row was last read again, by object id. */
  #rereadMs = new Map();
  #lastPickedId = null;
  /** Ids of the groups that are open. */
  #open = new Set();
  /** Ids of the rows that keep their places until the focus leaves the list. */
  #kept = new Set();
  /** The element of each row on the page, and what it was drawn from, by object id. */
  #drawn = new Map();
  /** Was the last `pointerdown` a touch? Some browsers report the click of a tap as one of a mouse. */
  #isTouch = false;
  /** When the order of the rows was last changed, in ms since the page was opened. A change of the clock does not matter. */
  #arrangedMs = -STILL_MS;
  #scroll = document.getElementById("scroll");
  #body = document.getElementById("rows");

  constructor(page) {
    this.#page = page;
    this.#body.addEventListener("pointerdown", ({ pointerType }) => (this.#isTouch = pointerType === "touch"));
    this.#body.addEventListener("click", (event) => this.#guard(event), true);
    this.#body.addEventListener("click", (event) => this.#click(event));
    // Pinned rows may move when the mouse or the focus leaves them.
    this.#body.addEventListener("mouseleave", () => page.changed());
    this.#body.addEventListener("focusout", () => page.changed());
    setInterval(() => this.#reread(), 250);
    setInterval(() => this.#readAgain(), REREAD_MS);
  }

  /** Shows the result of an act in a list that is not watched. */
  refresh() {
    this.#readAgain(true);
  }

  /** An acknowledged row sorts lower. If it moved at once, the next alarm would slip above the focus. */
  keepInPlace(id) {
    this.#kept.add(id);
  }

  /** Clears the list after the filter has changed. */
  reset() {
    this.#limit = STEP;
    this.#read = null;
    this.#scroll.scrollTop = 0;
    this.selected.clear();
    this.shown = [];
  }

  render() {
    const { find, field, group, sort } = this.#page.filter;
    const verdict = chosen(this.#page);
    const { watch } = this.#page;
    // If the page was never live and cannot show all current states, it shows those that the API can read.
    // Only the service knows what a pattern covers.
    const isWatched = !isPattern(find) && (!verdict || watch.verdicts.includes(verdict)) && (watch.wasLive || !this.#page.isLost());
    let rows;
    if (isWatched) {
      if (this.#read) [this.#read, this.#limit] = [null, Math.max(STEP, this.#limit)];
      const text = find.toLowerCase();
      const fits = (row) => (!verdict || row.verdict === verdict) && hasField(row, field) && (!text || `${row.id}\n${written(row.id)}`.toLowerCase().includes(text));
      rows = this.#page.rows.filter(fits).sort(sort === "time" ? ORDERS.time : ORDERS.strength);
      const ids = new Set(this.selected.size ? rows.map((row) => row.id) : []);
      for (const id of this.selected) if (!ids.has(id)) this.selected.delete(id);
    } else {
      if (!this.#read) this.#more();
      const live = new Map(isPattern(find) && watch.live ? this.#page.rows.map((row) => [row.id, row]) : []);
      rows = this.#read.rows.map((row) => live.get(row.id) ?? row);
    }
    const isStill = this.#isTouch && performance.now() - this.#arrangedMs < STILL_MS;
    const pinned = new Set([...this.#body.querySelectorAll(isStill ? "tr" : "tr:hover, tr:focus-within")].map((tr) => tr.dataset.id));
    if (!this.#body.contains(document.activeElement)) this.#kept.clear();
    for (const id of this.#kept) pinned.add(id);
    this.all = rows;
    const all = isWatched ? lines(rows, { group: group ?? (find ? "none" : null), sort: sort === "time" ? sort : null }, this.#open, pinned) : rows;
    // Newer alarms can push a pinned row behind the limit.
    const visible = all.filter((row, place) => place < this.#limit || pinned.has(row.id));
    this.shown = arrange(visible, this.shown, pinned);
    this.#columns = columnsOf(rows.length ? rows : this.shown);
    fill(document.getElementById("head"), [this.#head(rows)]);
    this.#draw(pinned);
    fill(document.getElementById("rest"), this.#rest(all, isWatched));
    document.getElementById("objects").hidden = !this.shown.length;
    const { hasRates, hasKinds } = this.#columns;
    document.getElementById("objects").className = isRoutine(this.#page) ? "bans" : hasRates ? (hasKinds ? "" : "no-kinds") : hasKinds ? "causes" : "no-rates no-kinds";
    this.#drawTools(isWatched ? this.#page.rows : rows, isWatched && rows.length > 1 ? this.#switches(Boolean(all[0].members)) : []);
  }

  /** Draws the `switches`, and the filter with the fields of `rows`. */
  #drawTools(rows, switches) {
    const { filter, query, path } = this.#page;
    const choose = (field) => (location.hash = `#${path()}${query({ ...this.#page.filter, field })}`);
    const menu = (rows.length > 1 || filter.field) && fieldFilter(rows, filter.field, choose);
    fill(document.getElementById("arrange"), [menu, ...switches].filter(Boolean));
    const shown = document.getElementById("field");
    if (shown && shown.value !== (filter.field ?? "")) shown.value = filter.field ?? "";
  }

  /**
   * Draws only rows that look different now, and inserts new rows between them, because a storm has hundreds of rows.
   * Pinned rows are not moved in the document, because that would take the focus from them.
   */
  #draw(pinned) {
    const { openId, query } = this.#page;
    const shown = new Set(this.shown.map((row) => row.id));
    for (const [id, { tr }] of this.#drawn) {
      if (shown.has(id)) continue;
      tr.remove();
      this.#drawn.delete(id);
    }
    let next = this.#body.firstElementChild;
    for (const [place, row] of this.shown.entries()) {
      const { id, since } = row;
      // The line above a group is new each time. So it is compared by what it shows.
      const content = row.members ? [row.members.map((one) => one.id), row.taken, row.rate, row.more, row.isOpen, this.selected.size].join() : row;
      const looks = [content, this.selected.has(id), id === openId, attempts.get(id), ago(since), query(), JSON.stringify(this.#columns), described.countsVotes];
      let drawn = this.#drawn.get(id);
      if (!drawn) this.#drawn.set(id, (drawn = { tr: this.#row(row), looks }));
      else if (drawn.looks.some((one, i) => one !== looks[i])) {
        morph(drawn.tr, this.#row(row));
        drawn.looks = looks;
      }
      if (drawn.place !== place) {
        if (drawn.place !== undefined) this.#arrangedMs = performance.now();
        [drawn.place, drawn.movedMs] = [place, performance.now()];
      }
      const { tr } = drawn;
      // The rows before a pinned one are taken out here, and inserted again at their new places.
      while (pinned.has(id) && tr.parentNode && next !== tr) {
        const before = next;
        next = next.nextElementSibling;
        before.remove();
      }
      if (next === tr) next = next.nextElementSibling;
      else this.#body.insertBefore(tr, next);
    }
  }

  #head(rows) {
    const picked = this.selected.size;
    const all = h("input", {
      type: "checkbox",
      "aria-label": `Select all ${number(rows.length)} objects`,
      title: "Select all  *",
      checked: picked > 0 && picked === rows.length,
      onchange: () => this.pickAll(),
    });
    all.indeterminate = picked > 0 && picked < rows.length;
    const [kind, since, taken] = isRoutine(this.#page) ? ["Reason", "Ends", "Action"] : [unit.isRate() && this.#columns.hasRates ? "Kind" : "Cause", "Since", "Acknowledged by"];
    const head = (name, text) => h("th", { class: name, scope: "col" }, text);
    return h(
      "tr", {}, h("th", { class: "pick", scope: "col" }, all), head("name", "Object"), head("rate", unit.isRate() ? "Rate" : "Value"), head("curve", "Trend"),
      head("kind", kind), fieldHeads(this.#columns, rows), head("since", since), head("agents", "Votes"), head("taken", taken),
    );
  }

  /** Links that choose the groups and the order. */
  #switches(hasGroups) {
    const { filter, query, path } = this.#page;
    const choice = (label, name, chosen, values) => h("nav", { class: "switch", "aria-label": label }, h("span", {}, label),
      values.map((value) => h("a", { href: `#${path()}${query({ ...filter, [name]: value })}`, "aria-current": value === chosen && "true" }, value)));
    return [
      choice("Group by", "group", hasGroups ? filter.group ?? "kind" : "none", ["kind", "domain", "none"]),
      choice("Sort by", "sort", filter.sort ?? "strength", Object.keys(ORDERS)),
    ];
  }

  #row(row) {
    const { openId, query, changed } = this.#page;
    if (!row.members) return objectRow(row, { isSelected: this.selected.has(row.id), isOpen: row.id === openId, query: query(), columns: this.#columns });
    const toggle = () => {
      if (!this.#open.delete(row.id)) this.#open.add(row.id);
      changed();
    };
    return groupRow(row, { selected: this.selected, toggle, columns: this.#columns });
  }

  #rest(rows, isWatched) {
    const more = (act) => h("button", { type: "button", onclick: act }, "Show more");
    const { verdict, find, field } = this.#page.filter;
    // The overview has the other hits of a search, and says if there are none.
    const hasOverview = (find || field) && !verdict;
    const isNew = !verdict && !find && !field && !this.#page.hasTrouble() && !Object.values(this.#page.counts).some(Boolean);
    if (!isWatched) {
      const { isBusy, error, next, atMs, isPartial } = this.#read;
      if (hasOverview && !next && !isPartial) return [];
      if (isBusy) return [h("p", {}, "Reading…")];
      if (error) return [h("p", { class: "failed" }, `Cannot read the objects: ${error} `, more(() => this.#more()))];
      if (isNew && !rows.length && !isPartial) return [firstSteps()];
      const text = [count(rows.length, "object"), " by name, as of ", time(atMs, "second"), ". ", isPartial && "Others cannot be read. "];
      return [h("p", {}, text, next && more(() => this.#more()))];
    }
    if (rows.length > this.#limit) {
      const text = `${number(this.#limit)} of ${count(rows.length, "row")}. `;
      return [h("p", {}, text, more(() => {
        this.#limit += STEP;
        this.#page.changed();
      }))];
    }
    if (rows.length) return [];
    // Unless the page is live, an empty list does not mean that there are no such objects.
    if (!this.#page.watch.live) return this.#page.watch.wasLive ? [] : [this.#page.waiting()];
    if (this.#page.hasTrouble()) return [this.#page.waiting()];
    if (hasOverview) return [];
    if (find) return [h("p", {}, "No such object here. Press Enter to look among all objects.")];
    if (verdict) return [h("p", {}, `No object ${field ? "with this field " : ""}has the verdict ${quoted(verdict)}.`)];
    return isNew ? [firstSteps()] : [];
  }

  /** Returns an empty list, which `#load` fills from the API. */
  #begin() {
    const { watch, filter: { find, field } } = this.#page;
    return { rows: [], isRoutine: isRoutine(this.#page), verdicts: chosen(this.#page) ?? watch.verdicts.join(), find, field, next: null };
  }

  /** Shows the next page of a verdict that is not watched. */
  async #more() {
    const read = (this.#read ??= this.#begin());
    read.isBusy = true;
    if (read.find && !read.next) await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
    if (read !== this.#read) return;
    await this.#load(read);
    read.isBusy = false;
    if (read === this.#read) this.#limit = read.rows.length;
    this.#page.changed();
  }

  /** Adds the next page from the API to `read`, or sets its `error`. */
  async #load(read) {
    read.error = null;
    try {
      const query = new URLSearchParams({ verdict: read.verdicts, ...searchFilter(read.find, read.field), limit: PAGE, stale: "1d", partial: true });
      if (read.next) query.set("after", read.next);
      const { body } = await ask(`v1/${read.isRoutine ? "routine" : "objects"}?${query}`);
      read.isPartial ||= body.partial;
      const { severities } = this.#page.watch;
      const toRow = (one) => (read.isRoutine ? { ...row(one.state, severities), until: one.until_ms, kind: one.kind } : row(one, severities));
      read.rows = [...read.rows, ...body.objects.map(toRow)];
      read.next = body.next;
      read.atMs = Date.now();
    } catch (error) {
      read.error = error.message;
    }
  }

  /** Without a watch, new attacks and bans are seen only if the first page is read again. */
  async #readAgain(isAfterAct = false) {
    const old = this.#read;
    const changes = old && (old.isRoutine || isPattern(old.find) || this.#page.isLost());
    if (document.hidden || !changes || old.isBusy || (old.rows.length > PAGE && !isAfterAct)) return;
    const [fresh, { length }] = [this.#begin(), old.rows];
    do await this.#load(fresh);
    while (!fresh.error && fresh.next && fresh.rows.length < length);
    // The operator may have clicked "Show more" while this was reading.
    if (fresh.error || old !== this.#read || old.isBusy || old.rows.length > length) return;
    this.#read = fresh;
    const ids = new Set(fresh.rows.map((row) => row.id));
    for (const id of this.selected) if (!ids.has(id)) this.selected.delete(id);
    this.#limit = fresh.rows.length;
    this.#page.changed();
  }

  /** Of the rows on the screen, reads again the one that was read longest ago. */
  async #reread() {
    const { watch } = this.#page;
    if (document.hidden || !watch.live || !this.#body.offsetHeight || this.isReading || this.#read?.isRoutine) return;
    const height = this.#body.offsetHeight / this.shown.length;
    const first = Math.max(0, Math.floor((this.#scroll.getBoundingClientRect().top - this.#body.getBoundingClientRect().top) / height));
    const onScreen = this.shown.slice(first, first + Math.ceil(this.#scroll.clientHeight / height));
    const readMs = (row) => this.#rereadMs.get(row.id) ?? 0;
    const next = onScreen.filter((row) => !row.isOver && !row.members).sort((a, b) => readMs(a) - readMs(b))[0];
    if (!next || Date.now() - readMs(next) < REREAD_MS) return;
    this.isReading = true;
    if (this.#rereadMs.size > 1_000) this.#rereadMs.clear();
    this.#rereadMs.set(next.id, Date.now());
    try {
      const { body } = await ask(objectPath(next.id));
      watch.refresh(body);
      const place = this.#read?.rows.findIndex((row) => row.id === next.id) ?? -1;
      if (place >= 0) {
        if (this.#read.rows[place].version !== body.version) objectChanged(next.id);
        this.#read.rows[place] = row(body, watch.severities);
      }
    } catch {
      // The row keeps its values. If the service does not respond, the page says so.
    }
    this.isReading = false;
  }

  /** Ignores taps on rows that have just moved. Rows under the mouse are pinned, but rows under a finger are not. */
  #guard(event) {
    const { movedMs } = this.#drawn.get(event.target.closest("tr")?.dataset.id) ?? {};
    if (!this.#isTouch || !(performance.now() - movedMs < MOVED_MS)) return;
    event.preventDefault();
    event.stopPropagation();
  }

  #click(event) {
    const tr = event.target.closest("tr");
    if (event.target.type === "checkbox") {
      this.pick(this.shown.findIndex((row) => row.id === tr.dataset.id), event.target.checked, event.shiftKey);
    } else if (tr && !event.target.closest("a, button") && getSelection().isCollapsed) {
      tr.querySelector("a").click();
    }
  }

  /** Selects a row or removes it from the selection; with `isRange`, all rows from the last picked one. */
  pick(place, isPicked, isRange = false) {
    // New alarms may have moved the last picked row, or it has left the list.
    const last = this.shown.findIndex((row) => row.id === this.#lastPickedId);
    const [from, to] = isRange && last >= 0 ? [last, place].sort((a, b) => a - b) : [place, place];
    // A range has only the rows that are shown, but the line above a group stands for all its objects.
    const rows = from === to ? this.objectsAt(place) : this.shown.slice(from, to + 1).filter((row) => !row.members);
    for (const { id } of rows) {
      if (isPicked) this.selected.add(id);
      else this.selected.delete(id);
    }
    this.#lastPickedId = this.shown[place]?.id;
    this.#page.changed();
  }

  /** The rows of the objects that the line at this place stands for. */
  objectsAt(place) {
    const row = this.shown[place];
    return row ? row.members ?? [row] : [];
  }

  /** Selects all objects of the list, also those that are not shown yet. If all are selected, selects none. */
  pickAll() {
    if (this.selected.size === this.all.length) this.selected.clear();
    else for (const { id } of this.all) this.selected.add(id);
    this.#page.changed();
  }

  /** The row with the focus; without one, the row of the open object. */
  current() {
    const id = document.activeElement?.closest?.("#rows tr")?.dataset.id ?? this.#page.openId;
    return this.shown.findIndex((row) => row.id === id);
  }

  /** The link in the row of an object; without a row, the list itself. */
  link(id) {
    return this.#drawn.get(id)?.tr.querySelector("a") ?? this.#scroll;
  }

  /** Moves the focus by a number of rows. */
  move(by) {
    const place = this.current();
    const next = place < 0 ? 0 : Math.min(Math.max(place + by, 0), this.shown.length - 1);
    const link = this.#body.children[next]?.querySelector("a");
    link?.focus();
    link?.scrollIntoView({ block: "nearest" });
  }
}

/** The verdict that the list shows; null for all that need attention. A scenario without alarms shows its routine verdicts. */
function chosen({ filter, summary: { routine, severities } }) {
  return filter.verdict ?? (canAlarm(severities) ? null : routine.join() || null);
}

const isRoutine = (page) => chosen(page)?.split(",").every((verdict) => page.summary.routine.includes(verdict));
