// A ring chart with one segment per partition. The inner band's colour shows the current owner, and the outer band's
// shows the assigned owner. A partition that has just changed owner is highlighted briefly.

import { create } from "./dom.js";

// The Okabe-Ito palette, which colour-blind people can tell apart. If there are more owners than colours, the colours
// are reused in other shades.
const BASE = ["#0072b2", "#e69f00", "#009e73", "#cc79a7", "#56b4e9", "#d55e00", "#c9b72c"];
const colours = new Map();
export function colour(owner) {
  if (!colours.has(owner)) {
    const place = colours.size, base = BASE[place % BASE.length], round = Math.floor(place / BASE.length) % 4;
    colours.set(owner, round ? `color-mix(in oklab, ${base} ${100 - 22 * round}%, canvastext)` : base);
  }
  return colours.get(owner);
}

const SIZE = 208, HIGHLIGHT_MS = 900;
const no_motion = matchMedia("(prefers-reduced-motion: reduce)");

export class Ring {
  constructor() {
    this.canvas = create("canvas", { className: "ring", ariaHidden: "true" });
    this.places = [];
    this.moved = new Map(); // when each highlighted partition changed owner
    this.scheduled = false;
  }

  // Display new data. `places` has one item per partition, with its `owner` and its assigned owner, `wanted`.
  show(places) {
    const now = performance.now();
    if (this.places.length === places.length) {
      places.forEach((place, number) => { if (place.owner !== this.places[number].owner) this.moved.set(number, now); });
    }
    this.places = places;
    this.draw();
  }

  draw() {
    if (this.scheduled) return;
    this.scheduled = true;
    requestAnimationFrame((now) => { this.scheduled = false; this.paint(now); });
  }

  paint(now) {
    const scale = devicePixelRatio || 1, { canvas } = this;
    if (canvas.width !== SIZE * scale) canvas.width = canvas.height = SIZE * scale;
    const pen = canvas.getContext("2d");
    pen.setTransform(scale, 0, 0, scale, SIZE * scale / 2, SIZE * scale / 2);
    pen.clearRect(-SIZE / 2, -SIZE / 2, SIZE, SIZE);
    const style = getComputedStyle(canvas), none = style.getPropertyValue("--line");
    const paints = new Map();
    const paint = (owner) => {
      if (!owner) return none;
      if (!paints.has(owner)) { canvas.style.color = colour(owner); paints.set(owner, getComputedStyle(canvas).color); }
      return paints.get(owner);
    };
    const count = this.places.length, gap = count <= 128 ? 0.012 : 0;
    const arc = (from, to, inner, outer, fill) => {
      const start = 2 * Math.PI * from / count - Math.PI / 2, end = 2 * Math.PI * to / count - Math.PI / 2 - gap;
      pen.beginPath();
      pen.arc(0, 0, outer, start, end);
      pen.arc(0, 0, inner, end, start, true);
      pen.fillStyle = fill;
      pen.fill();
    };
    for (const [who, inner, outer] of [["owner", 62, 88], ["wanted", 91, 95]]) {
      for (let from = 0, to; from < count; from = to) {
        const owner = this.places[from][who];
        for (to = from + 1; !gap && to < count && this.places[to][who] === owner; to++);
        arc(from, to, inner, outer, paint(owner));
      }
    }
    for (const [number, since] of this.moved) {
      const age = (now - since) / HIGHLIGHT_MS;
      if (age >= 1 || no_motion.matches || number >= count) this.moved.delete(number);
      else arc(number, number + 1, 62 - 9 * (1 - age), 88, paint(this.places[number].owner));
    }
    if (this.moved.size) this.draw();
  }
}
