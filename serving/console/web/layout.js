// Arranges a graph in layers. An edge that skips layers gets a slot in each, so that it passes between the cards.

/** In order of preference. Cards are measured along the flow, then across it. A gap grows by `spread` of its steepest edge. */
export const STYLES = [
  { isVertical: false, full: [290, 74], compact: [160, 74], spread: 0.5 },
  { isVertical: false, full: [190, 80], compact: [92, 60], spread: 0.3 },
  { isVertical: true, full: [74, 270], compact: [34, 270], spread: 0.12 },
];
const LAYER_GAP = 30;
const SLOT_GAP = 22;
const ARROW_LENGTH = 7;
const SWEEPS = 4;

/**
 * @typedef {{ layer: number, length: number, size: number, center: number, inputs: Slot[], outputs: Slot[] }} Slot
 * @typedef {{ from: number, to: number, exchange: string, path: string }} Edge
 * @typedef {{ width: number, height: number, boxes: number[][], edges: Edge[] }} Layout
 */

/** @param {PlanNode} node Half of a typical plan is projections, which get smaller cards. */
export const isCompact = (node) => node.kind === "Chain" || node.kind === "Union";

/** @param {number[]} values */
const mean = (values) => values.reduce((sum, value) => sum + value, 0) / values.length;

/** @param {PlanNode[]} nodes */
function layersOf(nodes) {
  /** @type {number[]} */
  const layers = [];
  for (const node of nodes) layers.push(Math.max(-1, ...node.inputs.map(({ from }) => layers[from])) + 1);
  // Moving each node next to its first reader shortens the edges of sources that are joined late.
  const latest = nodes.map(() => Infinity);
  for (let id = nodes.length - 1; id >= 0; id--) {
    if (latest[id] < Infinity) layers[id] = latest[id];
    for (const { from } of nodes[id].inputs) latest[from] = Math.min(latest[from], layers[id] - 1);
  }
  return layers;
}

/**
 * Moves a layer's slots towards their neighbours on one side. Slots that would overlap move as a block.
 * @param {Slot[]} layer
 * @param {"inputs" | "outputs"} side
 */
function align(layer, side) {
  for (const slot of layer) {
    if (slot[side].length > 0) slot.center = mean(slot[side].map(({ center }) => center));
  }
  layer.sort((a, b) => a.center - b.center);
  let end = 0;
  const packed = layer.map(({ size }) => (end += size + SLOT_GAP) - size / 2);
  /** @type {number[][]} How far each slot of each block wants to be from its packed position. */
  const blocks = [];
  layer.forEach((slot, at) => {
    const block = [slot.center - packed[at]];
    while (blocks.length > 0 && mean(blocks[blocks.length - 1]) > mean(block)) block.push(...(blocks.pop() ?? []));
    blocks.push(block);
  });
  blocks.flatMap((block) => block.fill(mean(block))).forEach((shift, at) => (layer[at].center = packed[at] + shift));
}

/**
 * @param {PlanNode[]} nodes
 * @param {typeof STYLES[0]} style
 */
function arrange(nodes, { full, compact }) {
  /** @type {Slot[][]} */
  const layers = [];
  /** @type {(layer: number, extent: number[]) => Slot} */
  const add = (layer, [length, size]) => {
    const slot = { layer, length, size, center: 0, inputs: [], outputs: [] };
    (layers[layer] ??= []).push(slot);
    return slot;
  };
  const cards = layersOf(nodes).map((layer, id) => add(layer, isCompact(nodes[id]) ? compact : full));
  const routes = nodes.flatMap((node, to) => node.inputs.map((input) => {
    const slots = [cards[input.from]];
    for (let layer = slots[0].layer + 1; layer < cards[to].layer; layer++) slots.push(add(layer, [0, 0]));
    slots.push(cards[to]);
    slots.slice(1).forEach((slot, at) => {
      slot.inputs.push(slots[at]);
      slots[at].outputs.push(slot);
    });
    return { ...input, to, slots };
  }));
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    [...layers].reverse().forEach((layer) => align(layer, "outputs"));
    layers.forEach((layer) => align(layer, "inputs"));
  }
  return { layers, cards, routes };
}

/** @type {(nodes: PlanNode[], style: typeof STYLES[0]) => Layout} */
export function layout(nodes, style) {
  /** @type {(along: number, across: number) => number[]} */
  const turn = (along, across) => (style.isVertical ? [across, along] : [along, across]);
  const { layers, cards, routes } = arrange(nodes, style);
  const low = Math.min(...layers.flat().map((slot) => slot.center - slot.size / 2));
  const high = Math.max(...layers.flat().map((slot) => slot.center + slot.size / 2));
  const halves = layers.map((layer) => Math.max(...layer.map((slot) => slot.length)) / 2);
  const offsets = layers.map((layer) => layer.flatMap((slot) => slot.inputs.map((input) => Math.abs(input.center - slot.center))));
  const gaps = offsets.map((offsets) => Math.max(LAYER_GAP, Math.max(...offsets) * style.spread));
  let end = -LAYER_GAP;
  const middles = halves.map((half, layer) => (end += gaps[layer] + 2 * half) - half);
  /** @type {(slot: Slot, along: number, across?: number) => number[]} */
  const at = (slot, along, across = 0) => turn(middles[slot.layer] + along, slot.center - low + across);
  /** @type {(from: Slot, to: Slot) => string} */
  const curve = (from, to) => {
    const [exit, entry] = [halves[from.layer], -halves[to.layer] - ARROW_LENGTH];
    const bend = `${at(from, exit + gaps[to.layer] / 2)} ${at(to, entry - gaps[to.layer] / 2)} ${at(to, entry - 1)}`;
    return `${at(from, from.length / 2)} L${at(from, exit)} C${bend} L${at(to, -to.length / 2 - ARROW_LENGTH)}`;
  };
  const edges = routes.map(({ slots, ...edge }) =>
    ({ ...edge, path: `M${slots.slice(1).map((slot, step) => curve(slots[step], slot)).join(" L")}` }));
  const boxes = cards.map((slot) => [...at(slot, -slot.length / 2, -slot.size / 2), ...turn(slot.length, slot.size)]);
  const [width, height] = turn(end, high - low);
  return { width, height, boxes, edges };
}
