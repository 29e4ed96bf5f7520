// Text that does not fit: long ids lose their middle, and a row that scrolls sideways shows that it continues.

import { h, idText } from "./show.js";

/** Ids often differ only at the end, so this many characters stay there. page.css leaves room for them. */
const END = 12;
/** A shorter id fits everywhere. */
const MIN_CUT = 20;
const CHARACTERS = new Intl.Segmenter();

/** @param {string} text */
const characters = (text) => (/^[ -~]*$/.test(text) ? [...text] : Array.from(CHARACTERS.segment(text), ({ segment }) => segment));

/** An id whose middle gives way if it is wider than the block around it. @param {string} id @param {object} [attributes] */
export function cutId(id, attributes) {
  const text = idText(id);
  const all = characters(text);
  const parts = all.length < MIN_CUT ? text : [h("span", { class: "start" }, all.slice(0, -END).join("")), all.slice(-END).join("")];
  return h("bdi", { dir: "ltr", translate: "no", ...attributes }, parts);
}

/** A text of at most `max` characters, without its middle. @param {string} text @param {number} max */
export function shortened(text, max) {
  const all = characters(text);
  return all.length > max ? `${all.slice(0, max - END - 1).join("")}…${all.slice(-END).join("")}` : text;
}

/** Marks the rows that have more content to their right. Phones show no scroll bars. */
export function markCutRows() {
  for (const row of document.querySelectorAll("#links, #scenarios, #views, .reasons")) {
    row.classList.toggle("continues", row.scrollLeft + row.clientWidth < row.scrollWidth - 1);
  }
}
