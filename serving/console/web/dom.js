// Builds elements. Strings always become text, so names and rows cannot inject markup.

/** @typedef {Record<string, string | number | false>} Attributes */

/** @param {Child[]} children */
const present = (children) => children.filter((child) => child !== null && child !== false);

/**
 * @template {Element} T
 * @param {T} element
 * @param {Attributes | string} attributes A string is the class.
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(typeof attributes === "string" ? { class: attributes } : attributes)) {
    if (value !== false && value !== "") element.setAttribute(name, String(value));
  }
  element.append(...present(children));
  return element;
}

/** @type {(tag: string, attributes: Attributes | string, ...children: Child[]) => HTMLElement} */
export const html = (tag, attributes, ...children) => fill(document.createElement(tag), attributes, children);

/** @type {(tag: string, attributes: Attributes | string, ...children: Child[]) => SVGElement} */
export const svg = (tag, attributes, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);

/** @param {string} id An element of index.html. */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** @param {string} id A form field of index.html. */
export const field = (id) => /** @type {HTMLInputElement} */ (byId(id));

/**
 * Changes only what differs, so that focus, scrolling and selected text survive a refresh.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function update(parent, children) {
  patchChildren(parent, html("div", "", ...children));
}

/** @type {(current: Element, next: Element) => void} */
function patchChildren(current, next) {
  const [before, after] = [[...current.childNodes], [...next.childNodes]];
  before.slice(after.length).forEach((node) => node.remove());
  after.forEach((node, at) => (at < before.length ? patch(before[at], node) : current.append(node)));
}

/** @type {(current: ChildNode, next: ChildNode) => void} */
function patch(current, next) {
  if (current.isEqualNode(next)) return;
  if (!(current instanceof Element && next instanceof Element && current.tagName === next.tagName)) {
    current.replaceWith(next);
    return;
  }
  for (const name of current.getAttributeNames()) {
    if (!next.hasAttribute(name)) current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  patchChildren(current, next);
}
