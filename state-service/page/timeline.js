// The picture of incidents: time from left to right, one line for each object, and below the sum of the rates.

import { cutId } from "./cut.js";
import { endMs, firstMs } from "./incidents.js";
import { amount, clock, count, duration, fill, h, idText, svg, time, unit } from "./show.js";

/** Width of the picture in its own units. The browser stretches it to the screen. */
const WIDTH = 1_000;
const SHORTEST_MS = 30_000;
/** The highest and the lowest line that still has a name, in pixels. */
const [TALLEST, NAMED] = [22, 14];
/** The least height of the chart of the sums, in pixels. */
const SUMS = 52;
/** Distances between the marks of the time axis, in seconds. */
const STEPS = [5, 10, 30, 60, 120, 300, 600, 1_800, 3_600, 7_200, 21_600, 43_200, 86_400, 172_800, 604_800, 2_592_000];
/** Measured sums that are further apart than this are not connected. */
const GAP_MS = 180_000;
/** From this number of objects on, the strongest third of the alarms is darker. Otherwise, a storm would be one red area. */
const SHADED_FROM = 12;
const LEGEND = { alarm: "alarm", strong: "strongest third", pause: "first votes, pause", unsure: "silent, tied, overruled", taken: "acknowledged" };

/**
 * The parts of the line of an incident, as `[look, from, until]`. The looks are the keys of `LEGEND`. The first part lies
 * under all others, so it shows before the alarm and in its pauses.
 */
export function parts(incident, nowMs) {
  const { began_ms, pauses, phase, phase_since_ms } = incident;
  const end = endMs(incident);
  const isUnsure = end === null && phase !== "ALARM";
  const found = [["pause", firstMs(incident), end ?? nowMs]];
  let from = began_ms;
  for (const { from_ms, until_ms, agents_silent } of pauses) {
    found.push(["alarm", from, from_ms]);
    if (agents_silent) found.push(["unsure", from_ms, until_ms]);
    from = until_ms;
  }
  found.push(["alarm", from, isUnsure ? phase_since_ms : end ?? nowMs]);
  if (isUnsure) found.push(["unsure", phase_since_ms, nowMs]);
  return found;
}

/** The part of a time span in which something happened, with a margin. */
export function fit(incidents, from, until) {
  if (!incidents.length) return [from, until];
  // An agent that always reports trouble makes the first report early. So it may only double the time.
  const [began, first, last] = incidents.reduce(
    ([began, first, last], one) => [Math.min(began, one.began_ms), Math.min(first, firstMs(one)), Math.max(last, endMs(one) ?? until)],
    [until, until, from]);
  const start = Math.max(first, began - (last - began));
  const margin = (last - start) / 30;
  const end = Math.min(until, last + margin);
  return [Math.max(from, Math.min(start - margin, end - SHORTEST_MS)), end];
}

/** Round local times between two times, at most `most`. */
export function ticks(from, until, most) {
  const step = 1_000 * (STEPS.find((step) => (until - from) / (step * 1_000) <= most) ?? Math.ceil((until - from) / most / 1_000));
  const zone = new Date(from).getTimezoneOffset() * 60_000;
  const found = [];
  for (let at = Math.ceil((from - zone) / step) * step + zone; at <= until; at += step) found.push(at);
  return found;
}

/**
 * What to draw between two times: the `lanes`, each with an object and its incidents; a path for each look, in which
 * lane `n` has the height `n`; and `peaks`, the sum of the peak rates of all alarms at each unit of the width.
 */
export function layout(incidents, from, until, nowMs) {
  const x = (ms) => Math.round(Math.max(0, Math.min(1, (ms - from) / (until - from))) * WIDTH);
  const lanes = new Map();
  for (const one of [...incidents].sort((a, b) => a.began_ms - b.began_ms || (a.id < b.id ? -1 : 1))) {
    if (!lanes.has(one.object_id)) lanes.set(one.object_id, { id: one.object_id, incidents: [] });
    lanes.get(one.object_id).incidents.push(one);
  }
  const paths = { pause: "", unsure: "", alarm: "", strong: "", taken: "" };
  const rates = incidents.map((one) => one.peak?.rate ?? 0).sort((a, b) => b - a);
  const usual = lanes.size >= SHADED_FROM ? rates[Math.floor(rates.length / 3)] : Infinity;
  // How much the sum changes at each unit.
  const changes = new Array(WIDTH + 1).fill(0);
  [...lanes.values()].forEach((lane, y) => {
    // Where the last part of each look ends. Relative moves make the picture of a storm small.
    const pen = {};
    let counted = 0;
    for (const one of lane.incidents) {
      for (const [look, start, end] of parts(one, nowMs)) {
        if (end < from || start > until) continue;
        // Even the shortest alarm is visible.
        const left = Math.min(x(start), WIDTH - 1);
        const right = look === "alarm" ? Math.max(x(end), left + 1) : x(end);
        const ink = look === "alarm" && one.peak?.rate > usual ? "strong" : look;
        if (right <= left || right <= pen[ink] || (look === "alarm" && right <= counted)) continue;
        paths[ink] += `${ink in pen ? `m${left - pen[ink]} 0` : `M${left} ${y}`}h${right - left}`;
        pen[ink] = right;
        if (look !== "alarm") continue;
        changes[Math.max(left, counted)] += one.peak?.rate ?? 0;
        changes[(counted = right)] -= one.peak?.rate ?? 0;
      }
      if (one.taken?.at_ms >= from && one.taken.at_ms <= until) paths.taken += `M${x(one.taken.at_ms)} ${y}h.01`;
    }
  });
  let sum = 0;
  return { lanes: [...lanes.values()], paths, peaks: changes.slice(0, WIDTH).map((change) => (sum += change)), x };
}

/** The chart of the sums: the peaks as an area, and the rates that this page has read as a line. */
function chart({ peaks, x }, sums, from, until) {
  const measured = sums.filter(([at]) => at >= from && at <= until);
  const top = Math.max(...peaks, ...measured.map(([, sum]) => sum));
  const y = (sum) => (100 - (96 * sum) / (top || 1)).toFixed(1);
  const area = peaks.map((sum, at) => (sum === peaks[at - 1] ? "" : `H${at}V${y(sum)}`)).join("");
  const line = measured.map(([at, sum], i) => `${at - measured[i - 1]?.[0] < GAP_MS ? "L" : "M"}${x(at)} ${y(sum)}`).join("");
  return {
    top,
    isPeak: peaks.includes(top),
    hasLine: measured.length > 1,
    picture: svg("svg", { viewBox: `0 0 ${WIDTH} 100`, preserveAspectRatio: "none", "aria-hidden": "true" },
      svg("path", { class: "peaks", d: `M0 100${area}H${WIDTH}V100z` }), svg("path", { class: "measured", d: top ? line : "" })),
  };
}

export class Timeline {
  element = h("figure", { class: "timeline" });
  #picture = h("div");
  #tip = h("p", { class: "tip", hidden: true });
  #range = h("div", { class: "range", hidden: true });
  /** What is drawn: `lanes`, `from` and `until`. */
  #shown = null;
  /** Where the mouse button was pressed, in pixels from the left. */
  #pressedX = null;

  /** `open` is called with an incident that was clicked, and `zoom` with the times that the mouse was dragged over. */
  constructor({ open, zoom }) {
    const { element } = this;
    element.append(this.#picture, this.#range, this.#tip);
    element.onpointerdown = (event) => {
      this.#pressedX = event.button === 0 && event.target.closest(".plot") ? event.clientX : null;
      // People drag beyond the edge to choose all time up to it.
      if (this.#pressedX !== null) element.setPointerCapture(event.pointerId);
    };
    element.onpointermove = (event) => this.#point(event);
    element.onpointerleave = element.onpointercancel = () => this.#leave();
    element.onpointerup = (event) => {
      const [pressedX, incident] = [this.#pressedX, this.#incidentAt(event)];
      this.#leave();
      if (pressedX === null) return;
      if (Math.abs(event.clientX - pressedX) > 8) zoom(...[pressedX, event.clientX].map((x) => this.#timeAt(x)).sort((a, b) => a - b));
      else if (incident) open(incident);
    };
  }

  /**
   * Draws `incidents` between two times. The lanes get at most `height` pixels; with `isFixed`, the picture always has
   * this height. `empty` is the text that stands in the place of no incidents.
   */
  render({ incidents, sums, from, until, height, isFixed, empty }) {
    const drawn = layout(incidents, from, until, clock.now());
    const { lanes, paths, x } = drawn;
    this.#shown = { lanes, from, until };
    const lane = Math.min(TALLEST, height / Math.max(1, lanes.length));
    const used = lane * lanes.length;
    const sum = unit.isRate() ? chart(drawn, sums, from, until) : { top: 0 };
    const marks = ticks(from, until, this.element.clientWidth > 700 ? 8 : this.element.clientWidth > 480 ? 4 : 3);
    // A time this close to the edge would be cut.
    const edge = this.element.clientWidth > 480 ? 25 : 100;
    const precision = marks[1] - marks[0] < 60_000 ? "second" : "minute";
    const left = (at) => `left: ${x(at) / 10}%`;
    // Thin lines touch each other, so that a storm is one shape.
    const stroke = (look) => (look === "taken" ? Math.max(3, Math.min(8, lane * 0.6)) : lane > 8 ? 0.45 : lane > 1.8 ? 0.65 : 1);
    const names = lane >= NAMED && lanes.length
      ? lanes.map(({ id }) => cutId(id, { style: `line-height: ${lane}px` }))
      : lanes.length > 0 && h("span", {}, count(lanes.length, "object"));
    // The chart of the sums gets the room that few lanes leave.
    const room = lanes.length ? Math.max(used, TALLEST) : isFixed ? height : 3 * TALLEST;
    this.element.classList.toggle("shaded", paths.strong !== "");
    const key = (look, text) => h("span", {}, h("i", { class: `key ${look}` }), text);
    fill(this.#picture, [
      h("div", { class: "names" }, names),
      h("div", { class: "plot lanes", style: `height: ${room}px` },
        marks.map((at) => h("i", { style: left(at) })),
        lanes.length
          ? svg("svg", { viewBox: `0 -.5 ${WIDTH} ${lanes.length}`, preserveAspectRatio: "none", height: used, role: "img", "aria-label": `Timeline of ${count(incidents.length, "incident")}` },
            Object.entries(paths).map(([look, d]) => svg("path", { class: look, d, "stroke-width": stroke(look) })))
          : h("p", {}, empty)),
      h("div", { class: "names" }, sum.top > 0 && [h("b", {}, amount(sum.top)), h("span", {}, sum.isPeak ? "sum of peaks" : "sum of rates")]),
      h("div", { class: "plot sums", style: `height: ${SUMS + (isFixed ? height - room : 0)}px` }, marks.map((at) => h("i", { style: left(at) })), sum.picture),
      h("div", { class: "axis" }, marks.filter((at) => x(at) > edge && x(at) < WIDTH - edge).map((at) => h("span", { style: left(at) }, time(at, precision)))),
      h("figcaption", {}, Object.entries(LEGEND).filter(([look]) => paths[look]).map(([look, text]) => key(look, text)),
        sum.top > 0 && key("peaks", "sum of peaks"), sum.top > 0 && sum.hasLine && key("measured", "sum of rates, while this page is open")),
    ]);
  }

  #timeAt(clientX) {
    const { left, width } = this.element.querySelector(".lanes").getBoundingClientRect();
    const { from, until } = this.#shown;
    return Math.round(from + Math.max(0, Math.min(1, (clientX - left) / width)) * (until - from));
  }

  /** In the lane under the mouse, the incident that is nearest to it. */
  #incidentAt({ clientX, clientY }) {
    const box = this.element.querySelector(".lanes svg")?.getBoundingClientRect();
    if (!box || clientX < box.left) return null;
    const lane = this.#shown.lanes[Math.floor(((clientY - box.top) / box.height) * this.#shown.lanes.length)];
    const at = this.#timeAt(clientX);
    const distance = (one) => Math.max(0, one.began_ms - at, at - (endMs(one) ?? Infinity));
    return lane?.incidents.reduce((best, one) => (distance(one) < distance(best) ? one : best));
  }

  #point(event) {
    const box = this.element.getBoundingClientRect();
    const [x, y] = [event.clientX - box.left, event.clientY - box.top];
    const incident = this.#pressedX === null && this.#incidentAt(event);
    [this.#tip.hidden, this.#range.hidden] = [!incident, this.#pressedX === null];
    this.#range.style.cssText = `left: ${Math.min(x, this.#pressedX - box.left)}px; width: ${Math.abs(event.clientX - this.#pressedX)}px`;
    if (!incident) return;
    const { object_id, began_ms, peak, taken } = incident;
    const facts = [duration((endMs(incident) ?? clock.now()) - began_ms), peak?.rate != null && `peak ${amount(peak.rate)}`, taken && `acknowledged by ${taken.operator ?? "somebody"}`];
    fill(this.#tip, [h("b", { translate: "no" }, idText(object_id)), h("span", {}, time(began_ms, "second"), ", ", facts.filter(Boolean).join(", "))]);
    this.#tip.style.cssText = `top: ${y + 14}px; ${x > box.width / 2 ? `right: ${box.width - x}px` : `left: ${x}px`}`;
  }

  #leave() {
    this.#pressedX = null;
    this.#tip.hidden = this.#range.hidden = true;
  }
}
