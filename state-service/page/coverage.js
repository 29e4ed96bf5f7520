// Counts the objects that each pattern of a silence covers, while the operator types.

import { TYPING_MS } from "./search.js";
import { ask, count } from "./show.js";

/**
 * @typedef {{url: string}} Scenario
 * @typedef {{pattern: string, text: string, isWrong?: boolean, ids?: string[], isComplete?: boolean}} Line `ids` are the objects that were counted
 */

/** No more objects than this are counted in a scenario. */
const MAX_COUNTED = 500;

/** An object that several scenarios have counts once. @param {string} pattern @param {Scenario[]} scenarios @returns {Promise<Line>} */
export async function countCovered(pattern, scenarios) {
  const query = new URLSearchParams({ match: pattern, limit: String(MAX_COUNTED), stale: "1d" });
  try {
    /** @type {{objects: {object_id: string}[], next?: string}[]} */
    const pages = await Promise.all(scenarios.map(async ({ url }) => (await ask(`${url}v1/objects?${query}`)).body));
    const ids = [...new Set(pages.flatMap((page) => page.objects.map((one) => one.object_id)))];
    if (pages.some((page) => page.next)) return { pattern, ids, text: ids.length ? `at least ${count(ids.length, "object")}` : "not counted: too many objects" };
    return { pattern, ids, isComplete: true, text: ids.length ? count(ids.length, "object") : "no object yet", isWrong: !ids.length };
  } catch (error) {
    return { pattern, text: `not counted: ${/** @type {Error} */ (error).message}`, isWrong: true };
  }
}

/** How many objects the patterns cover together, such as "at least 500 objects"; empty if that is not known. @param {Line[]} lines */
export function totalCovered(lines) {
  const { size } = new Set(lines.flatMap((line) => line.ids ?? []));
  if (lines.length && lines.every((line) => line.isComplete)) return count(size, "object");
  return size ? `at least ${count(size, "object")}` : "";
}

export class Coverage {
  /** Is a pattern still to be counted? */
  isCounting = false;
  #show;
  /** The number of the latest update. Earlier ones stop. */
  #latest = 0;
  /** @type {Map<string, Line>} */
  #counted = new Map();

  /** @param {(lines: Line[]) => void} show */
  constructor(show) {
    this.#show = show;
  }

  /** Counts one pattern at a time, because each reads all objects. @param {string[]} patterns @param {Scenario[]} scenarios */
  async update(patterns, scenarios) {
    const number = ++this.#latest;
    /** @param {string} pattern */
    const key = (pattern) => `${scenarios.length} ${pattern}`;
    const show = () => {
      this.isCounting = patterns.some((pattern) => !this.#counted.has(key(pattern)));
      this.#show(patterns.map((pattern) => this.#counted.get(key(pattern)) ?? { pattern, text: "…" }));
    };
    show();
    await new Promise((resolve) => setTimeout(resolve, TYPING_MS));
    for (const pattern of patterns) {
      if (number === this.#latest && !this.#counted.has(key(pattern))) this.#counted.set(key(pattern), await countCovered(pattern, scenarios));
      if (number === this.#latest) show();
    }
  }
}
