// Builds and updates elements. Strings only ever become text nodes or attribute values, never markup.

/** @import { Child } from "./types" */
/** @typedef {Record<string, string | number | null>} Attributes A name that starts with `--` sets a CSS variable. */

/**
 * @param {HTMLElement | SVGElement} element
 * @param {Attributes} attributes
 * @param {Child[]} children
 */
function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value === null) continue;
    if (name.startsWith("--")) element.style.setProperty(name, String(value));
    else element.setAttribute(name, String(value));
  }
  element.append(...nodesOf(children));
  return element;
}

/**
 * @param {Child} child
 * @returns {Node[]}
 */
function nodesOf(child) {
  if (Array.isArray(child)) return child.flatMap(nodesOf);
  if (child === null || child === false) return [];
  return [typeof child === "string" ? document.createTextNode(child) : child];
}

/**
 * An HTML element.
 * @param {keyof HTMLElementTagNameMap} tag
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function html(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * An SVG element.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Attributes} attributes
 * @param {...Child} children
 */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** @param {string} id */
export function byId(id) {
  const element = document.getElementById(id);
  if (!element) throw new Error(`index.html has no element ${id}`);
  return element;
}

/**
 * A remark below a panel's content.
 * @param {...Child} children
 */
export function note(...children) {
  return html("p", { class: "note" }, children);
}

/**
 * The text of a panel that has nothing to list.
 * @param {string} text
 */
export function empty(text) {
  return html("p", { class: "empty" }, text);
}

/**
 * A table. A column's class goes to all of its cells.
 * @param {[title: string, className: string][]} columns
 * @param {Child[][]} rows
 */
export function table(columns, rows) {
  const heads = columns.map(([title, className]) => html("th", { scope: "col", class: className }, title));
  const body = rows.map((cells) => html("tr", {}, cells.map((cell, at) => html("td", { class: columns[at][1] }, cell))));
  return html("table", { class: "list" }, html("thead", {}, html("tr", {}, heads)), html("tbody", {}, body));
}

/**
 * Lets content that can be wider than a phone scroll, also by keyboard.
 * @param {string} label
 * @param {Child} content
 */
export function scrolling(label, content) {
  return html("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": label }, content);
}

/**
 * A decorative bar that is filled to a share from 0 to 1.
 * @param {number} share
 */
export function bar(share) {
  return html("span", { class: "bar", "aria-hidden": "true", "--share": Math.min(1, share).toFixed(3) });
}

/**
 * Gives an element new content. Nodes that stay the same are kept, and with them focus, selection and scroll position.
 * @param {Element} parent
 * @param {Child} content
 */
export function update(parent, content) {
  const wanted = nodesOf(content);
  wanted.forEach((node, at) => {
    const old = parent.childNodes[at];
    if (!old) parent.append(node);
    else if (old.nodeName === node.nodeName && isStyled(old) && isStyled(node)) patch(old, node);
    else if (!old.isEqualNode(node)) old.replaceWith(node);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild?.remove();
}

/**
 * @param {Node} node
 * @returns {node is HTMLElement | SVGElement}
 */
function isStyled(node) {
  return node instanceof HTMLElement || node instanceof SVGElement;
}

/**
 * @param {HTMLElement | SVGElement} old
 * @param {HTMLElement | SVGElement} wanted
 */
function patch(old, wanted) {
  for (const name of old.getAttributeNames()) {
    // The viewer has opened the details.
    if (!wanted.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) === value) continue;
    // The Content-Security-Policy forbids setting the attribute itself.
    if (name === "style") old.style.cssText = value;
    else old.setAttribute(name, value);
  }
  update(old, [...wanted.childNodes]);
}
