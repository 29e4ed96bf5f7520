// The other scenarios of the installation, each a service of its own behind the same proxy. A browser has only six
// connections to a host, so they are polled one after another, and not watched.

import { readAgents, stillLate } from "./agents.js";
import { readAll } from "./alarms.js";
import { isWorse } from "./bell.js";
import { readNotices } from "./cluster.js";
import { Poll, failure } from "./poll.js";
import { Refused, ask, looks } from "./show.js";
import { row } from "./watch.js";

/**
 * @typedef {ReturnType<typeof row>} Row
 * @typedef {Awaited<ReturnType<typeof readFacts>>} Facts
 * @typedef {object} Scenario
 * @property {string} name
 * @property {string} url the prefix of its page and API; empty for the current one
 * @property {boolean} current
 * @property {Facts} [facts] the last that were read
 * @property {string} [error] why the last read has failed
 */

const READ_MS = 5_000;
const TIMEOUT_MS = 6_000;
/** Number of alarms of another scenario whose states are read. */
const MAX_ALARMS = 100;

/**
 * Converts the answer of GET /v1/summary.
 * @param {{scenario: string, question?: string, verdicts: {verdict: string, severity: ?string, routine?: boolean, objects: number}[],
 *   late?: object[], idle?: number, behind_ms?: number}} body
 */
export function summaryOf({ scenario, question, verdicts, late = [], idle = 0, behind_ms }) {
  return {
    scenario, question, late, idle, behindMs: behind_ms,
    objects: Object.fromEntries(verdicts.map((one) => [one.verdict, one.objects])),
    severities: Object.fromEntries(verdicts.map((one) => [one.verdict, one.severity])),
    routine: verdicts.filter((one) => one.routine).map(({ verdict }) => verdict),
  };
}

/** Reads what status.js needs to know about a scenario. @param {string} url */
async function readFacts(url) {
  /** @param {string} path */
  const get = async (path) => (await ask(url + path, { signal: AbortSignal.timeout(TIMEOUT_MS) })).body;
  // Without `stale`, this fails if the service has lost Kafka. It goes first, so that a service that hangs holds one connection.
  const body = await get("v1/summary?partial=true");
  const summary = summaryOf(body);
  const { objects: counts, severities } = summary;
  if (body.partial && !body.objects) throw new Refused(503, "its objects cannot be read");
  const verdicts = Object.keys(counts).filter((verdict) => counts[verdict] && looks(severities[verdict]).rank < 2);
  const [alarms, troubled, agents, cluster] = await Promise.all([
    verdicts.length ? get(`v1/objects?verdict=${verdicts}&limit=${MAX_ALARMS}&partial=true`) : { objects: [] },
    readAll(url), readAgents(url), get("v1/cluster"),
  ]);
  /** @type {Row[]} */
  const rows = [
    ...alarms.objects.map((/** @type {object} */ state) => row(state, severities, undefined)),
    ...troubled.objects.filter(({ state }) => state).map(({ state, overruled }) => row(state, severities, overruled)),
  ].filter((one) => one.condition);
  const unread = body.partial ? "some objects cannot be read" : troubled.error;
  const alarmCount = verdicts.reduce((sum, verdict) => sum + counts[verdict], 0);
  return { ...summary, ...agents, late: stillLate(summary.late, agents), counts, rows, alarmCount, cluster, unread, notices: await readNotices(url) };
}

/** The alarms that have begun or become more serious between two reads. @param {Facts} before @param {Facts} now */
export function newAlarms(before, now) {
  const known = new Map(before.rows.map((one) => [one.id, one]));
  // In a storm, an old alarm moves up into the rows when another one ends.
  const mayBeOld = before.alarmCount > MAX_ALARMS && now.alarmCount <= before.alarmCount;
  const fresh = now.rows.filter((one) => isWorse(known.get(one.id), one) && (known.has(one.id) || !mayBeOld));
  // A new alarm may be beyond the rows, too. Then these stand for it.
  return !fresh.length && now.alarmCount > Math.max(MAX_ALARMS, before.alarmCount) ? now.rows : fresh;
}

export class Installation {
  /** All scenarios. A service that runs alone is one without a name. @type {Scenario[]} */
  all = [{ name: "", url: "", current: true }];
  /** Has the service said which scenarios there are? */
  isListed = false;
  /** The links of `--page-link`. @type {{name: string, url: string}[]} */
  links = [];
  #poll;
  /** @type {(value?: unknown) => void} */
  #endWait = () => {};
  /** Resolves after the first attempt to list the scenarios. */
  #firstAttempt = new Promise((resolve) => (this.#endWait = resolve));
  #listeners;

  /** @param {{changed: () => void, alarmed: (rows: Row[]) => void}} listeners */
  constructor(listeners) {
    this.#listeners = listeners;
    this.#poll = new Poll(() => this.#read(), READ_MS, listeners.changed);
  }

  get others() {
    return this.all.filter((one) => !one.current);
  }

  /** Why it is not known which scenarios there are. */
  get error() {
    return this.isListed ? "" : this.#poll.error;
  }

  /**
   * Reads something from each scenario in turn. One that is known to fail is not asked.
   * @template T @param {(url: string) => Promise<T>} read
   * @returns {Promise<{scenario: Scenario, value?: T, error?: string}[]>}
   */
  async readEach(read) {
    await this.#firstAttempt;
    const results = [];
    for (const scenario of this.all) {
      const { url, error } = scenario;
      results.push({ scenario, ...(error ? { error } : await read(url).then((value) => ({ value }), (why) => ({ error: failure(why) }))) });
    }
    return results;
  }

  async #read() {
    // The others are still read while this page's own service is down.
    await this.#list().finally(this.#endWait).catch((error) => this.isListed || Promise.reject(error));
    for (const scenario of this.others) {
      try {
        const facts = await readFacts(scenario.url);
        if (scenario.facts) this.#listeners.alarmed(newAlarms(scenario.facts, facts));
        Object.assign(scenario, { facts, error: "" });
      } catch (error) {
        scenario.error = failure(error);
      }
      this.#listeners.changed();
    }
  }

  async #list() {
    /** @type {{body: {scenarios: Scenario[], links?: Installation["links"]}}} */
    const { body: { scenarios: listed, links = [] } } = await ask("v1/scenarios", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    this.links = links;
    if (!listed.some((one) => one.current)) listed.unshift({ name: "", url: "", current: true });
    this.isListed = true;
    if (listed.map((one) => one.name).join() === this.all.map((one) => one.name).join()) return;
    this.all = listed.map((one) => (one.current ? { ...one, url: "" } : one));
  }
}
