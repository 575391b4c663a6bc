// Pans and zooms the graph.

import { byId } from "./dom.js";

const MARGIN = { x: 20, y: 44 };
const SCALE = { min: 0.02, readable: 0.55, fitMax: 1.15, max: 2, step: 1.4 };
const DRAG_PIXELS_MIN = 4;

const [viewport, canvas] = [byId("viewport"), byId("canvas")];
/** The point of the graph in the middle of the viewport. */
let view = { x: 0, y: 0, scale: 1 };
let content = { width: 1, height: 1 };
let isFitted = true;

/** @param {typeof view} next */
function move(next, fits = false) {
  [view, isFitted] = [next, fits];
  canvas.style.transform = `scale(${view.scale}) translate(${-view.x}px, ${-view.y}px)`;
  canvas.style.setProperty("--scale", String(view.scale));
  canvas.classList.toggle("far", view.scale < SCALE.readable);
}

/** @param {typeof content} size */
export function scaleToFit({ width, height }) {
  const scale = Math.min((viewport.clientWidth - 2 * MARGIN.x) / width, (viewport.clientHeight - 2 * MARGIN.y) / height);
  return Math.max(SCALE.min, Math.min(scale, SCALE.fitMax));
}

export function fit(size = content) {
  content = size;
  move({ x: size.width / 2, y: size.height / 2, scale: scaleToFit(size) }, true);
}

/** @param {HTMLElement} card Is centred, unless it can be read already. */
export function reveal(card) {
  const [box, frame] = [card.getBoundingClientRect(), viewport.getBoundingClientRect()];
  const isInside = box.left >= frame.left && box.right <= frame.right && box.top >= frame.top && box.bottom <= frame.bottom;
  if (!isInside || view.scale < SCALE.readable) {
    move({ x: card.offsetLeft + card.offsetWidth / 2, y: card.offsetTop + card.offsetHeight / 2, scale: 0.9 });
  }
  viewport.scrollIntoView({ block: "nearest" });
}

/** @param {number} factor The point at (dx, dy) from the middle stays in place. */
function zoom(factor, dx = 0, dy = 0) {
  const scale = Math.max(SCALE.min, Math.min(view.scale * factor, SCALE.max));
  const shift = 1 / view.scale - 1 / scale;
  move({ x: view.x + dx * shift, y: view.y + dy * shift, scale });
}

byId("zoom-in").onclick = () => zoom(SCALE.step);
byId("zoom-out").onclick = () => zoom(1 / SCALE.step);
byId("zoom-fit").onclick = () => fit();
new ResizeObserver(() => isFitted && viewport.clientWidth > 0 && fit()).observe(viewport);

// A plain wheel scrolls the page. Browsers report a pinch as Ctrl and wheel.
viewport.addEventListener("wheel", (event) => {
  if (!event.ctrlKey && !event.metaKey) return;
  event.preventDefault();
  const { x, y, width, height } = viewport.getBoundingClientRect();
  zoom(Math.exp(-event.deltaY / 300), event.clientX - x - width / 2, event.clientY - y - height / 2);
}, { passive: false });

viewport.addEventListener("pointerdown", (down) => {
  const { x, y, scale } = view;
  viewport.onpointermove = (event) => {
    const [dx, dy] = [event.clientX - down.clientX, event.clientY - down.clientY];
    if (event.buttons !== 1) {
      viewport.onpointermove = null;
    } else if (Math.hypot(dx, dy) >= DRAG_PIXELS_MIN) {
      viewport.setPointerCapture(event.pointerId);
      move({ x: x - dx / scale, y: y - dy / scale, scale });
    }
  };
});
