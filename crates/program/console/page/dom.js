// Creates and updates elements. Strings always become text nodes, so no text from the cluster is parsed as HTML.

const SVG_TAGS = new Set(["svg", "g", "rect", "line", "circle", "text", "path"]);

function h(tag, attributes, ...children) {
  const element = SVG_TAGS.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...present(children).map(printable));
  return element;
}

const present = (children) => children.flat(Infinity).filter((child) => child !== false && child != null);
// Escapes the characters that change the direction of writing.
const printable = (child) =>
  typeof child === "string" ? child.replace(/[\u202a-\u202e\u2066-\u2069]/g, (mark) => `\\u${mark.charCodeAt(0).toString(16)}`) : child;
const byId = (id) => document.getElementById(id);

// Changes the children of an element in place, so that focus, selection and open details survive an update.
function update(parent, ...children) {
  const wanted = [...h("div", {}, children).childNodes];
  const keyOf = (node) => `${node.nodeName} ${node.getAttribute?.("data-key") ?? ""}`;
  const keys = new Set(wanted.map(keyOf));
  for (const node of [...parent.childNodes]) if (!keys.has(keyOf(node))) node.remove();
  wanted.forEach((node, index) => {
    const old = parent.childNodes[index];
    if (!old || keyOf(old) !== keyOf(node)) return parent.insertBefore(node, old ?? null);
    if (node.nodeType === Node.TEXT_NODE) return old.data === node.data || (old.data = node.data);
    for (const name of old.getAttributeNames()) if (name !== "open" && !node.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of node.attributes) if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
    update(old, [...node.childNodes]);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

// Returns a statement with a mark. Screen readers get the severity as a word.
function fact({ severity, text }) {
  const word = { warning: "Warning: ", critical: "Critical: " }[severity];
  return h("span", { class: `fact ${severity}` }, h("span", {}, word && h("span", { class: "hidden" }, word), withCommands(text)));
}

// Shows the parts of a text between backticks as commands.
const withCommands = (text) => text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));

const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;
// Times are in UTC, as in the terminal and in the notifications.
function clock(ms) {
  const datetime = new Date(ms).toISOString();
  return h("time", { datetime }, `${datetime.slice(0, 10)} ${datetime.slice(11, 19)} UTC`);
}

function duration(ms) {
  if (ms >= 7200000) return `${Math.round(ms / 3600000)} h`;
  if (ms < 1000) return `${Math.round(ms)} ms`;
  return ms < 120000 ? `${Number((ms / 1000).toFixed(1))} s` : `${Math.round(ms / 60000)} min`;
}
