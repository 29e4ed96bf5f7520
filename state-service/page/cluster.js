// The cluster: which instance processes which partition, how far standbys and restores are, and which mails wait.

import { ask, count, duration, fill, h, number, time } from "./show.js";
import { expectsStandbys, unroutedText } from "./status.js";

const READ_MS = 1_000;
const MOST_CHANGES = 50;
const MANY_IDLE = 10_000;

/** The partitions as text: `0-3, 7`. */
function ranges(partitions) {
  const runs = [];
  for (const partition of partitions.toSorted((a, b) => a - b)) {
    if (runs.at(-1)?.at(-1) === partition - 1) runs.at(-1)[1] = partition;
    else runs.push([partition, partition]);
  }
  return runs.map(([from, to]) => (from === to ? `${from}` : `${from}-${to}`)).join(", ");
}

/** What has changed between two answers, as sentences. */
export function changes(old, fresh) {
  const sentences = [];
  const present = (view) => new Set(view.instances.filter((one) => one.present).map((one) => one.id));
  const [before, after] = [present(old), present(fresh)];
  for (const id of before) if (!after.has(id)) sentences.push(`${id} is gone`);
  for (const id of after) if (!before.has(id)) sentences.push(`${id} is there`);
  const place = (task) => (task?.running ? task.owner : null);
  const places = new Map(old.tasks.map((task) => [task.partition, place(task)]));
  const moves = new Map();
  for (const task of fresh.tasks.filter((task) => place(task) !== (places.get(task.partition) ?? null))) {
    const what = place(task) ? `processed by ${place(task)}` : "not processed";
    moves.set(what, [...(moves.get(what) ?? []), task]);
  }
  for (const [what, tasks] of moves) {
    sentences.push(`${tasks.length === 1 ? "partition" : "partitions"} ${ranges(tasks.map((task) => task.partition))} ${what}`);
  }
  return sentences;
}

/** What the notifier says, or why it does not, as `failed`. Null if the service knows no notifier. */
export const readNotices = (url = "") =>
  ask(`${url}v1/notices`, { signal: AbortSignal.timeout(10_000) })
    .then(({ body }) => body, (error) => (error.status === 404 ? null : { failed: error.message }));

export class ClusterView {
  #page;
  #timer = 0;
  #view = null;
  #error = null;
  /** What the notifier says; null if the service knows no notifier. */
  #notices = null;
  #changes = [];
  #isOpen = true;
  /** The largest number of missing records that was seen of a restore, by instance and partition. */
  #missing = new Map();
  #element = h("div", { class: "cluster" });

  constructor(page) {
    this.#page = page;
    this.elements = [this.#element];
    this.render();
    this.#read();
  }

  close() {
    this.#isOpen = false;
    clearTimeout(this.#timer);
  }

  async #read() {
    const begun = Date.now();
    try {
      const { body } = await ask("v1/cluster", { signal: AbortSignal.timeout(5_000) });
      if (this.#view) {
        const news = changes(this.#view, body).map((text) => ({ text, ms: Date.now() }));
        this.#changes = [...news.reverse(), ...this.#changes].slice(0, MOST_CHANGES);
      }
      [this.#view, this.#error] = [body, null];
      this.#page.cluster = body;
      this.#page.notices = this.#notices = await readNotices();
    } catch (error) {
      this.#error = error.message;
    }
    if (!this.#isOpen) return;
    this.#timer = setTimeout(() => this.#read(), Math.max(0, begun + READ_MS - Date.now()));
    this.render();
  }

  render() {
    const close = h("a", { class: "close", href: `#/${this.#page.query()}`, "aria-label": "Close", title: "Close  Esc" }, "✕");
    const title = h("div", { class: "title" }, h("h1", {}, "Cluster"), close);
    const view = this.#view;
    const error = this.#error && h("p", { class: "failed" }, `No response: ${this.#error}`);
    if (!view) return fill(this.#element, [title, error || h("p", {}, "Reading…")]);
    const idle = view.tasks.filter((task) => !task.running).map((task) => task.partition);
    const alone = view.tasks.filter((task) => !task.standbys.some((standby) => standby.lag === 0)).length;
    const idleObjects = this.#page.summary?.idle ?? 0;
    fill(this.#element, [
      title,
      ...(error ? [error] : []),
      h("p", { class: idle.length ? "failed" : null },
        idle.length ? `✕ Not processed: ${count(idle.length, "partition")} (${ranges(idle)})` : `● All ${count(view.tasks.length, "partition")} are processed`,
        alone > 0 && expectsStandbys(view) && `; ${alone} without a standby that is up to date`),
      ...view.instances.map((instance) => this.#instance(instance, view)),
      view.strangers.length > 0 && h("p", { class: "failed" }, `Other consumers in the group: ${view.strangers.join(", ")}`),
      this.#notices && h("section", { "aria-label": "Notifications" }, h("h2", {}, "Notifications"), this.#mails()),
      idleObjects >= MANY_IDLE && h("section", { "aria-label": "Idle objects" }, h("h2", {}, "Idle objects"),
        h("p", {}, `${count(idleObjects, "object")} have no fresh vote and are kept for ever. Set `, h("code", {}, "--forget-after"), " to remove them.")),
      h("section", { "aria-label": "Changes" }, h("h2", {}, "Changes"),
        this.#changes.length ? h("ol", { class: "past" }, this.#changes.map(({ text, ms }) => h("li", {}, time(ms, "second"), h("span", {}, text))))
          : h("p", { class: "quiet" }, "None since this view was opened.")),
      h("p", { class: "quiet" }, `Served by ${view.instance}, version ${view.version ?? "0.4 or older"}, plan ${view.plan}, application ${view.application_id}.`),
    ].filter(Boolean));
  }

  /** Which mails wait or were refused, and why. */
  #mails() {
    const { failed, waiting, waiting_since_ms: since, is_retrying: isRetrying = true, refused, problems, unrouted } = this.#notices;
    if (failed) return h("p", { class: "failed" }, `✕ ${failed}`);
    const lines = [
      waiting > 0 && h("p", { class: isRetrying && "failed" }, `${isRetrying ? "✕" : "●"} ${count(waiting, "change")} not sent yet, since `, time(since, "minute")),
      refused > 0 && h("p", { class: "failed" }, `✕ ${count(refused, "message")} permanently rejected: see \`notifier refused\``),
      unrouted && h("p", { class: "failed" }, `✕ ${unroutedText(unrouted)}`),
      ...problems.map((problem) => h("p", { class: "failed" }, problem)),
    ].filter(Boolean);
    return lines.length ? lines : h("p", {}, "● All notifications have been sent.");
  }

  #instance(instance, view) {
    const { id, endpoint, rack, present, restores } = instance;
    const actives = view.tasks.filter((task) => task.owner === id);
    const standbys = view.tasks.flatMap((task) => [
      ...task.standbys.filter((one) => one.instance === id).map((one) => ({ ...one, partition: task.partition })),
      ...(task.warming_up?.instance === id ? [{ ...task.warming_up, partition: task.partition, isNext: true }] : []),
    ]);
    const why = view.unreachable?.[id];
    const chip = (partition, look, title, ...text) =>
      h("li", { class: look, title: `partition ${partition}: ${title}` }, h("b", {}, partition), h("span", { class: "unseen" }, ` ${title}`), ...text);
    return h("section", { class: present ? "instance" : "instance gone", "aria-label": `Instance ${id}` },
      h("h2", {}, `${present ? "●" : "✕"} `, h("bdi", { translate: "no" }, id), " ",
        h("small", {}, [endpoint, rack, id === view.leader && "leader", !present && "no heartbeats"].filter(Boolean).join(" · "))),
      why && h("p", { class: "failed" }, `Cannot be reached: ${why}`),
      h("dl", {},
        h("dt", {}, `${actives.length} active`),
        h("dd", {}, h("ul", { class: "chips" }, actives.map((task) =>
          task.running ? chip(task.partition, "active", "processed here") : chip(task.partition, "waiting", "being taken over", this.#progress(instance, task.partition) ?? " …")))),
        h("dt", {}, `${standbys.length} standby`),
        h("dd", {}, h("ul", { class: "chips" }, standbys.map(({ partition, lag, isNext }) => {
          const progress = restores[partition]?.remaining > 0 && this.#progress(instance, partition);
          const title = `${isNext ? "moves here when it has caught up" : "standby"}, ${lag == null ? "lag unknown" : `${count(lag, "record")} behind`}`;
          return chip(partition, "standby", title, progress || (lag == null ? " ?" : lag > 0 && ` −${number(lag)}`));
        })))));
  }

  /** How far a restore is: the part that is done, and the time that is left. */
  #progress({ id, restores }, partition) {
    const restore = restores[partition];
    const key = `${id} ${partition}`;
    if (restore?.remaining == null) return null;
    const most = Math.max(this.#missing.get(key) ?? 0, restore.remaining);
    if (restore.remaining > 0) this.#missing.set(key, most);
    else this.#missing.delete(key);
    const done = most ? Math.floor((100 * (most - restore.remaining)) / most) : 100;
    const left = restore.seconds_left != null && `, ${duration(restore.seconds_left * 1_000)}`;
    return h("span", { title: `${number(restore.remaining)} records left, ${number(restore.records_per_second)} records/s` }, ` ${done} %`, left);
  }
}
