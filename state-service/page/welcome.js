// What a new installation shows in place of objects: a command that sends the first report.

import { operator } from "./acts.js";
import { described } from "./description.js";
import { api, copyButton, count, h } from "./show.js";

/** @import {Example} from "./description.js" */

/** Marks the place of the time in the JSON. */
const NOW = "<now>";

/**
 * A shell command that sends the example. It leaves out what the service adds: the time, the sequence number, and the agent
 * of a login. A time in a field of the scenario's own is computed when the command runs, because an old report does not count.
 * @param {Example} example @param {string} url @param {boolean} needsLogin
 */
export function exampleCommand({ report, time }, url, needsLogin) {
  const sent = structuredClone(report);
  const names = time?.path.split("/").slice(1) ?? [];
  if (time) names.slice(0, -1).reduce((outer, name) => outer[name], sent)[names[names.length - 1]] = NOW;
  for (const name of ["observed_at_ms", "sequence", ...(needsLogin ? ["agent_id"] : [])]) delete sent[name];
  /** @param {string} text */
  const quote = (text) => `'${text.replaceAll("'", "'\\''")}'`;
  const body = quote(JSON.stringify(sent)).replace(`"${NOW}"`, () => `'"$(date +%s)${String(time?.per_second).slice(1)}"'`);
  const login = needsLogin ? ` -H "Authorization: Bearer $TOKEN"` : "";
  return `curl ${quote(url)}${login} \\\n  -H 'Content-Type: application/json' \\\n  -d ${body}`;
}

/** @param {number} agents */
const needed = (agents) => (agents > 1
  ? [h("b", {}, `An alarm needs ${count(agents, "agent")}`), " that report a problem with the same object."]
  : [h("b", {}, "An alarm needs only 1 agent"), " that reports a problem."]);

/** @param {?string} command @param {?number} agents @param {string} key */
function draw(command, agents, key) {
  return h("div", { class: "first-steps", "data-key": key }, h("h2", {}, "Waiting for the first report"),
    h("p", {}, "An object appears here when an agent reports about it. ", command && "This command sends an example:"),
    command ? [h("pre", { translate: "no" }, command), copyButton(() => command, "Copy the command")] : h("p", {}, h("code", {}, `POST ${location.pathname}v1/reports`)),
    command?.includes("$TOKEN") && h("p", {}, "Set ", h("code", {}, "TOKEN"), " to an agent's token first."),
    agents !== null && h("p", {}, needed(agents)),
    h("p", {}, "Agents can also write to Kafka, and monitors can send their webhooks to ", h("code", {}, `${location.pathname}v1/hooks/{tool}`), ". ",
      h("a", { href: "#/agents" }, "Agents"), " shows who has reported, and why a report was rejected."));
}

/** The element is kept, so that its button can say "Copied" while the page is drawn again. @type {?{key: string, element: HTMLElement}} */
let drawn = null;

export function firstSteps() {
  const { example, agentsForAlarm } = described;
  const needsLogin = Boolean(/** @type {?{name: ?string}} */ (operator.me)?.name);
  const command = example && exampleCommand(example, api("v1/reports"), needsLogin);
  const key = `${agentsForAlarm} ${command}`;
  if (drawn?.key !== key) drawn = { key, element: draw(command, agentsForAlarm, key) };
  return drawn.element;
}
