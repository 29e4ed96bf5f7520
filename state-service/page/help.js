// The list of keys.

import { h } from "./show.js";

const KEYS = [
  [["j", "k"], "next or previous row"],
  [["Enter"], "open the object or the group"],
  [["Esc"], "close, or end the selection"],
  [["x", "*"], "select the row or the group; select all"],
  [["a"], "acknowledge"],
  [["s", "o"], "silence; override"],
  [["m"], "plan maintenance"],
  [["u"], "undo"],
  [["/"], "find an object"],
  [["n"], "Last night"],
  [["g"], "Agents"],
  [["c"], "Cluster"],
  [["?"], "this list"],
];

export function showKeys() {
  const entry = ([keys, text]) => [h("dt", {}, keys.map((key) => h("kbd", {}, key))), h("dd", {}, text)];
  const dialog = h("dialog", { class: "keys", "aria-label": "Keys", onclick: () => dialog.close() },
    h("h2", {}, "Keys"), h("dl", {}, KEYS.map(entry)), h("button", { type: "button" }, "Close"));
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
}
