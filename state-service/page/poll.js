// Repeats a read of the API, and keeps its last result.

/** The pause is at least this many times as long as a successful read took, so that open tabs cannot overload the service. */
const PAUSE_FACTOR = 3;
const MAX_PAUSE_MS = 15_000;
const RETRY_MS = 5_000;

/** Why a request has failed, for people. @param {any} error @returns {string} */
export const failure = (error) => (error.status ? error.message : "the service does not respond");

/** @template T */
export class Poll {
  /** The last result, which stays after a failure. @type {T | undefined} */
  value;
  /** Why the last read has failed; empty if it has not. */
  error = "";

  #read;
  #intervalMs;
  #changed;
  #timer = 0;
  #isBusy = false;
  #isOutdated = false;
  #isStopped = false;

  /**
   * @param {() => Promise<T>} read @param {number} intervalMs @param {() => void} changed called after each read
   * @param {number} delayMs before the first read
   */
  constructor(read, intervalMs, changed, delayMs = 0) {
    this.#read = read;
    this.#intervalMs = intervalMs;
    this.#changed = changed;
    this.#timer = setTimeout(() => this.refresh(), delayMs);
  }

  /** Reads now. A read that is running may have missed a write, so another one follows it. */
  async refresh() {
    this.#isOutdated = this.#isBusy;
    if (this.#isBusy || this.#isStopped) return;
    clearTimeout(this.#timer);
    this.#isBusy = true;
    const begunMs = Date.now();
    let pauseMs = RETRY_MS;
    try {
      [this.value, this.error] = [await this.#read(), ""];
      pauseMs = Math.max(this.#intervalMs, Math.min(MAX_PAUSE_MS, PAUSE_FACTOR * (Date.now() - begunMs)));
    } catch (error) {
      this.error = failure(error);
    }
    this.#isBusy = false;
    if (this.#isStopped) return;
    this.#timer = setTimeout(() => this.refresh(), this.#isOutdated ? 0 : pauseMs);
    this.#changed();
  }

  stop() {
    this.#isStopped = true;
    clearTimeout(this.#timer);
  }
}
