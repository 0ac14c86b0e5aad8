// Describes elements as plain objects, and updates the document to match them.
//
// Strings only ever become text nodes or values of attributes, so no name or log can become markup.
// Elements are kept between updates, and with them the focus, the selection and the hover.

/**
 * Attributes, and `key` (identity among siblings), `vars` (CSS variables) and `on...` (handlers).
 * @typedef {Record<string, any>} Props
 * @typedef {{ tag: string, props: Props, children: Described[] }} Tag
 * @typedef {Tag | Element | string} Described
 * @typedef {Described | number | false | null | undefined} Leaf
 * @typedef {Leaf | (Leaf | (Leaf | Leaf[])[])[]} Child
 */

const SVG_TAGS = new Set(["svg", "path"]);

/** @type {WeakMap<Node, Tag>} What each element shows now. */
const shown = new WeakMap();

/**
 * Describes an element. `h("p.note", {}, "text")` stands for `<p class="note">text</p>`.
 * @param {string} selector
 * @param {Props} props
 * @param {Child[]} children
 * @returns {Tag}
 */
export function h(selector, props = {}, ...children) {
  const [tag, ...classes] = selector.split(".");
  if (props.class) classes.push(props.class);
  const all = classes.length ? { ...props, class: classes.join(" ") } : props;
  return { tag, props: all, children: flatten(children) };
}

/**
 * An element that its owner fills. `render` places it and leaves its content alone.
 * @param {string} tag
 * @param {string} className
 */
export function element(tag, className = "") {
  return Object.assign(document.createElement(tag), { className });
}

/**
 * Makes these the children of `parent`.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function render(parent, ...children) {
  update(parent, flatten(children));
}

/**
 * @param {Child[]} children
 * @param {Described[]} flat
 */
function flatten(children, flat = []) {
  for (const child of children) {
    if (Array.isArray(child)) flatten(child, flat);
    else if (typeof child === "number") flat.push(String(child));
    else if (child) flat.push(child);
  }
  return flat;
}

/**
 * @param {Element} parent
 * @param {Described[]} children
 */
function update(parent, children) {
  /** @type {Map<string, Node[]>} The present children by kind, the last one first. */
  const unused = new Map();
  for (let node = parent.lastChild; node; node = node.previousSibling) {
    const tag = shown.get(node);
    const kind = tag ? kindOf(tag) : node.nodeType === Node.TEXT_NODE ? "#text" : "#other";
    const nodes = unused.get(kind);
    if (nodes) nodes.push(node);
    else unused.set(kind, [node]);
  }
  const wanted = children.map((child) => {
    if (child instanceof Element) return child;
    if (typeof child !== "string") return fill(unused.get(kindOf(child))?.pop(), child);
    const text = unused.get("#text")?.pop() ?? document.createTextNode(child);
    if (text.nodeValue !== child) text.nodeValue = child;
    return text;
  });
  // Removing comes first: a node that is moved past a removed one would lose its focus.
  for (const nodes of unused.values()) {
    for (const node of nodes) if (!wanted.includes(node)) parent.removeChild(node);
  }
  /** @type {Node | null} */
  let next = parent.firstChild;
  for (const node of wanted) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Tag} tag */
function kindOf({ tag, props }) {
  return props.key === undefined ? tag : `${tag} ${props.key}`;
}

/**
 * @param {Node | undefined} old
 * @param {Tag} tag
 */
function fill(old, tag) {
  const space = `http://www.w3.org/${SVG_TAGS.has(tag.tag) ? "2000/svg" : "1999/xhtml"}`;
  const node = /** @type {HTMLElement} */ (old ?? document.createElementNS(space, tag.tag));
  const before = shown.get(node)?.props ?? {};
  for (const name in { ...before, ...tag.props }) {
    const value = tag.props[name];
    if (name === "key" || value === before[name]) continue;
    if (name === "vars") {
      for (const it in { ...before.vars, ...value }) {
        if (value?.[it] !== before.vars?.[it]) node.style.setProperty(`--${it}`, value?.[it] ?? "");
      }
    } else if (name.startsWith("on")) Reflect.set(node, name, value);
    else if (value === undefined || value === null || value === false) node.removeAttribute(name);
    else node.setAttribute(name, value === true ? "" : value);
  }
  shown.set(node, tag);
  if (tag.children.length || node.firstChild) update(node, tag.children);
  return node;
}

/**
 * Lets the browser save a file.
 * @param {string} name
 * @param {BlobPart} content
 */
export function save(name, content) {
  // With this type the browser does not display it, even if the user opens the URL.
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
