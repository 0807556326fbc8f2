// Two charts of the last 15 minutes. One shows how long it took to call the engine and to take a lock. The other
// shows how many clients were waiting.

import { element, set_text } from "./dom.js";
import { ms, number } from "./format.js";

const KEPT = 900;
// Five series with one sample per second: timestamp, call latency, lock latency, number of holders, number of waiters.
const times = [[], [], [], [], []];
let charts = [];

// Append new samples. If `whole` is true, they replace all earlier ones.
export function update(samples, whole) {
  times.forEach((line, place) => {
    if (whole) line.length = 0;
    line.push(...samples.map((one) => one[place]));
    line.splice(0, line.length - KEPT);
  });
  draw();
}

export function draw() {
  const [, call, lease, , waiting] = times;
  const last = (line, format) => (line.at(-1) == null ? "" : format(line.at(-1)));
  const latest = [last(call, (value) => `call ${ms(value)}`), last(lease, (value) => `lock ${ms(value)}`)];
  set_text(element("latency-now"), latest.filter(Boolean).join(", "));
  set_text(element("queues-now"), last(waiting, number));
  if (!call.length) return;
  if (!globalThis.uPlot) return; // the library loads after the first paint
  if (!charts.length) {
    charts = [
      chart("latency", [["call", "--has", 1], ["lock", "--good", 2]], (value) => ms(value)),
      chart("queues", [["waiting", "--waits", 4]], (value) => number(value)),
    ];
  }
  for (const { plot, lines } of charts) plot.setData([times[0], ...lines.map((line) => times[line])]);
}

// Create a chart in the element `id`. Each item of `lines` is [label, CSS colour variable, index into `times`].
function chart(id, lines, format) {
  const into = element(id), style = getComputedStyle(document.body), ink = (name) => style.getPropertyValue(name).trim();
  const axis = { stroke: ink("--soft"), grid: { stroke: ink("--line"), width: 1 }, ticks: { show: false }, font: "11px system-ui" };
  const plot = new uPlot({
    width: into.clientWidth || 300, height: 120, legend: { show: false }, cursor: { show: false }, padding: [8, 24, 0, 0],
    series: [{}, ...lines.map(([label, name]) => ({ label, stroke: ink(name), width: 1.5, points: { show: false } }))],
    scales: { y: { range: (_, __, most) => [0, (most || 1) * 1.15] } },
    axes: [{ ...axis, size: 24, space: 70, values: "{HH}:{mm}:{ss}" }, { ...axis, size: 52, space: 30, values: (_, all) => all.map(format) }],
  }, [times[0], ...lines.map(([, , line]) => times[line])], into);
  new ResizeObserver(() => { if (into.clientWidth) plot.setSize({ width: into.clientWidth, height: 120 }); }).observe(into);
  return { plot, lines: lines.map(([, , line]) => line) };
}

addEventListener("load", draw);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
  for (const { plot } of charts) plot.destroy();
  charts = [];
  draw();
});
