// Parts that several pages use.

import { html, svg } from "./dom.js";
import { percent, timestamp } from "./format.js";

/** A chart has about this many tooltips. */
const TOOLTIPS = 40;

/** @type {(title: string, note: Child, ...children: Child[]) => Element} */
export const card = (title, note, ...children) =>
  html("section", "card", html("h2", "", title, html("small", "", note)), ...children);

/** @type {(title: string, text: string) => Element} */
export const empty = (title, text) => html("section", "card empty", html("h2", "", title), html("p", "muted", text));

/** @type {(tone: string, text: string) => Element} */
export const badge = (tone, text) => html("span", `badge ${tone}`, text);

/** @type {(label: string, value: string, ...children: Child[]) => Element} */
export const tile = (label, value, ...children) =>
  html("div", "card tile", html("span", "muted", label), html("strong", "", value), ...children);

/** @param {JobNode} node */
export const nodeLink = (node) => html("a", { href: `#graph/${node.id}`, class: "node-link", title: node.name }, node.title);

/** @param {Model} model */
export const warnings = (model) => model.job.warnings.map((text) => html("p", "banner warn", text));

/** @param {Record<string, number>} shares By tone, stacked from the left. */
export function bar(shares) {
  let end = 0;
  const parts = Object.entries(shares).map(([tone, share]) => {
    const x = end;
    end += share;
    return svg("rect", { class: tone, x, width: share, height: 1 });
  });
  return svg("svg", { class: "bar", viewBox: "0 0 1 1", preserveAspectRatio: "none", "aria-hidden": "true" }, ...parts);
}

/** @param {Load} load */
export const timeBar = ({ busy, waiting, blocked }) => bar({ busy, waiting, blocked });

/** @type {(tone: string, share: number) => Element} */
export const meter = (tone, share) => html("span", "meter", bar({ [tone]: share }), html("span", "", percent(share)));

/**
 * @template T
 * @param {T[]} rows
 * @param {[title: Child, cell: (row: T) => Child, style?: string][]} columns
 */
export function table(rows, columns) {
  const head = html("tr", "", ...columns.map(([title, , style = ""]) => html("th", style, title)));
  const body = rows.map((row) => html("tr", "", ...columns.map(([, cell, style = ""]) => html("td", style, cell(row)))));
  return html("div", "scroll", html("table", "", html("thead", "", head), html("tbody", "", ...body)));
}

/**
 * An area chart from zero to `top`, or to the highest value.
 * @param {Point[]} points
 * @param {keyof Point} key
 * @param {(value: number) => string} format
 */
export function chart(points, key, format, top = Number.MIN_VALUE) {
  const frame = { class: `chart ${key}`, viewBox: "0 0 1000 100", preserveAspectRatio: "none", "aria-hidden": "true" };
  const known = points.filter((point) => point[key] !== null).map((point) => [point.time_ms, Number(point[key])]);
  if (known.length < 2) return svg("svg", frame);
  const [first, last] = [known[0][0], known[known.length - 1][0]];
  const highest = Math.max(top, ...known.map(([, value]) => value));
  const x = (/** @type {number} */ time) => Math.round(((time - first) / (last - first)) * 1000);
  const line = known.map(([time, value]) => `${x(time)},${(97 - (Math.max(value, 0) / highest) * 88).toFixed(1)}`).join(" ");
  const step = Math.ceil(known.length / TOOLTIPS);
  const tooltips = known.filter((_, at) => at % step === 0).map(([time, value]) => {
    const title = svg("title", "", `${format(value)} at ${timestamp(time)} UTC`);
    return svg("rect", { x: x(time), width: (1000 * step) / (known.length - 1), height: 100 }, title);
  });
  return svg("svg", frame, svg("polygon", { points: `0,100 ${line} 1000,100` }), svg("polyline", { points: line }), ...tooltips);
}
