// Calls the person who is not looking at the page: with a notification of the browser, and a sound.

import { looks, stored } from "./show.js";

/** During a storm, the bell rings at most this often. */
const QUIET_MS = 30_000;

/** Has an alarm begun, or has a warning become critical? Either row may be missing. */
export const isWorse = (old, fresh) => looks(fresh?.severity).rank < Math.min(2, looks(old?.severity).rank);

/** Keeps the browser from putting the tab to sleep. Browsers have locks only on HTTPS and on localhost. */
export function stayAwake() {
  navigator.locks?.request("awake", { mode: "shared" }, () => new Promise(() => {})).catch(() => {});
}

export class Bell {
  isOn = stored.get("bell") === "on";
  #audio = null;
  #rungMs = -Infinity;
  /** The text that waits for the end of the quiet time. */
  #waiting = null;

  /** What the bell does at present, for the tooltip of its button. */
  get text() {
    if (!this.isOn) return "Play a sound when an alarm begins";
    const lacks = [
      globalThis.Notification?.permission !== "granted" && "The browser does not allow notifications.",
      this.#audio?.state !== "running" && "The browser allows the sound after a click on the page.",
    ];
    return ["A sound plays when an alarm begins or becomes critical.", ...lacks.filter(Boolean)].join(" ");
  }

  /** Turns the bell on or off. Browsers ask for the permission only after a click. */
  async toggle() {
    this.isOn = !this.isOn;
    stored.set("bell", this.isOn ? "on" : "off");
    if (!this.isOn) return;
    this.prepare();
    this.#sound();
    await globalThis.Notification?.requestPermission();
  }

  /** Prepares the sound. Browsers allow that only after a click or a key. */
  prepare() {
    if (!this.isOn || !globalThis.AudioContext) return;
    this.#audio ??= new AudioContext();
    this.#audio.resume();
  }

  /** Rings now, or at the end of the quiet time. */
  ring(text) {
    if (!this.isOn) return;
    const leftMs = this.#rungMs + QUIET_MS - Date.now();
    if (leftMs > 0) {
      if (this.#waiting === null) setTimeout(() => this.#ringLate(), leftMs);
      this.#waiting = text;
      return;
    }
    this.#rungMs = Date.now();
    this.#sound();
    if (globalThis.Notification?.permission !== "granted") return;
    try {
      const notification = new Notification(text, { tag: "alarm", renotify: true, requireInteraction: true });
      notification.onclick = () => window.focus();
    } catch {
      // Browsers on phones allow notifications only from a service worker. The sound remains.
    }
  }

  #ringLate() {
    const text = this.#waiting;
    [this.#waiting, this.#rungMs] = [null, -Infinity];
    this.ring(text);
  }

  #sound() {
    const audio = this.#audio;
    if (!audio) return;
    [880, 660, 880].forEach((frequency, i) => {
      const at = audio.currentTime + i * 0.22;
      const [tone, volume] = [new OscillatorNode(audio, { frequency }), new GainNode(audio)];
      volume.gain.setValueAtTime(0.3, at).exponentialRampToValueAtTime(0.001, at + 0.4);
      tone.connect(volume).connect(audio.destination);
      tone.start(at);
      tone.stop(at + 0.4);
    });
  }
}
