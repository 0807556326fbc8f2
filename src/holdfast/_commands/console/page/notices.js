// The notices that show the progress of each change, and then its outcome.

import { element, create, set_text } from "./dom.js";
import { span } from "./format.js";

const SUCCESS_MS = 15_000; // how long the notice of a success stays

// A modal dialog covers and disables everything outside it, so the notices move into the topmost one.
const dialogs = [...document.querySelectorAll("dialog")];
const follower = new MutationObserver(() => (dialogs.findLast((dialog) => dialog.open) ?? document.body).append(element("notice")));
for (const dialog of dialogs) follower.observe(dialog, { attributeFilter: ["open"] });

// One change's notice. It counts the seconds until `succeed`, `warn` or `remove` is called.
export class Notice {
  #text = create("span");
  #time = create("time", { ariaHidden: "true" }); // screen readers would announce every second
  #line = create("p", {}, this.#text, this.#time);
  #timer;

  constructor(text) {
    const began = performance.now();
    this.#timer = setInterval(() => set_text(this.#time, span((performance.now() - began) / 1000)), 250);
    this.show(text);
    element("notice").append(this.#line);
  }

  show(text) {
    set_text(this.#text, text);
  }

  succeed(text) {
    this.#finish(text);
    setTimeout(() => this.remove(), SUCCESS_MS);
  }

  // Show an outcome that stays until the user dismisses it.
  warn(text) {
    this.#finish(text);
    this.#line.className = "warning";
    this.#line.append(create("button", { type: "button", textContent: "Dismiss", onclick: () => this.remove() }));
  }

  remove() {
    clearInterval(this.#timer);
    this.#line.remove();
  }

  #finish(text) {
    clearInterval(this.#timer);
    this.#time.remove();
    this.show(text);
  }
}
