// The notices that show the progress of each change, and then its outcome.

import { element, create, set_text } from "./dom.js";
import { now, span } from "./format.js";

export const SUCCESS_MS = 15_000; // how long the notice of a success stays

// A modal dialog covers and disables everything outside it, so the notices move into the topmost one.
const dialogs = [...document.querySelectorAll("dialog")];
const follower = new MutationObserver(() => (dialogs.findLast((dialog) => dialog.open) ?? document.body).append(element("notice")));
for (const dialog of dialogs) follower.observe(dialog, { attributeFilter: ["open"] });

// One change's notice. `on_dismissed` is called when the user has dismissed it, or a success has been shown long enough.
export class Notice {
  #text = create("span");
  #line = create("p", {}, this.#text);
  #on_dismissed;
  #timer;

  constructor(text, on_dismissed = () => {}) {
    this.#on_dismissed = on_dismissed;
    this.show(text);
    element("notice").append(this.#line);
  }

  show(text) {
    set_text(this.#text, text);
  }

  // Count the seconds since a time on the console's clock.
  count_from(began_at) {
    const time = create("time", { ariaHidden: "true" }); // screen readers would announce every second
    this.#line.append(time);
    this.#timer = setInterval(() => set_text(time, span(now() - began_at)), 250);
  }

  succeed() {
    setTimeout(() => this.#dismiss(), SUCCESS_MS);
  }

  // Mark the notice as a warning, which stays until the user dismisses it.
  warn() {
    this.#line.className = "warning";
    this.#line.append(create("button", { type: "button", textContent: "Dismiss", onclick: () => this.#dismiss() }));
  }

  remove() {
    clearInterval(this.#timer);
    this.#line.remove();
  }

  #dismiss() {
    this.remove();
    this.#on_dismissed();
  }
}
