// Shows the lines of a log, with their colours and links.
//
// The server has already applied the redraws of progress bars, and has removed all escape sequences
// but those for styles. Text only ever becomes text nodes, and only http(s) addresses become links.

/** @import { LogLine } from "./types.js" */

/** Most lines that are kept. */
const LINES_MAX = 5000;

/** The 16 standard colours, for a dark background. */
const COLOURS = (
  "#3b4252 #ff7b82 #45d694 #f0c060 #62a0ff #c89bff #46cfe8 #d5dae3 " +
  "#7f8a9e #ff9da2 #7be8b4 #ffd98a #92bdff #dcbcff #86e3f5 #ffffff"
).split(" ");

const ESCAPE = "\x1b[";

/** The punctuation of a sentence is no part of an address. */
const ADDRESS = /(https?:\/\/[^\s"'<>]*[^\s"'<>.,;:)\]])/;

/**
 * @typedef {{ text?: string, behind?: string, bold?: boolean, dim?: boolean, italic?: boolean,
 *   underline?: boolean, inverse?: boolean }} Style
 * @type {Record<number, Style>} The codes that switch attributes on and off.
 */
const SWITCHES = {
  1: { bold: true },
  2: { dim: true },
  3: { italic: true },
  4: { underline: true },
  7: { inverse: true },
  22: { bold: false, dim: false },
  23: { italic: false },
  24: { underline: false },
  27: { inverse: false },
  39: { text: "" },
  49: { behind: "" },
};

/** @param {number} index One of the 256 colours of terminals. */
function paletteColour(index) {
  if (index < 16) return COLOURS[index];
  if (index >= 232) return `rgb(${Array(3).fill(8 + (index - 232) * 10)})`;
  const levels = [36, 6, 1].map((step) => Math.floor((index - 16) / step) % 6);
  return `rgb(${levels.map((level) => level && 55 + level * 40)})`;
}

/**
 * The style after an escape sequence.
 * @param {Style} before
 * @param {number[]} codes The numbers of the sequence.
 */
function restyle(before, codes) {
  let style = { ...before };
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    const layer = Math.floor(code / 10) % 2 === 1 ? "text" : "behind";
    if (code === 0) style = {};
    else if (code in SWITCHES) Object.assign(style, SWITCHES[code]);
    else if (code === 38 || code === 48) {
      const isRgb = codes.shift() === 2;
      style[layer] = isRgb ? `rgb(${codes.splice(0, 3)})` : paletteColour(codes.shift() ?? 0);
    } else if (code >= 30 && code < 48) style[layer] = COLOURS[code % 10];
    else if (code >= 90 && code < 108) style[layer] = COLOURS[8 + (code % 10)];
  }
  return style;
}

/** @param {Style} style */
function cssOf(style) {
  const text = style.inverse ? style.behind || "var(--screen)" : style.text;
  const behind = style.inverse ? style.text || "var(--ink)" : style.behind;
  return [
    text && `color:${text}`,
    behind && `background:${behind}`,
    style.bold && "font-weight:700",
    style.dim && "opacity:.6",
    style.italic && "font-style:italic",
    style.underline && "text-decoration:underline",
  ]
    .filter(Boolean)
    .join(";");
}

/** @param {string} text Returns it in parts, of which every second one is a link. */
function withLinks(text) {
  return text.split(ADDRESS).map((part, at) => {
    if (at % 2 === 0) return part;
    const link = { href: part, textContent: part, target: "_blank", rel: "noopener noreferrer" };
    return Object.assign(document.createElement("a"), link);
  });
}

/** @param {LogLine} line */
function rowOf({ stream, text }) {
  const row = Object.assign(document.createElement("div"), { className: stream });
  /** @type {Style} */
  let style = {};
  (text ?? "").split(ESCAPE).forEach((part, at) => {
    const start = at === 0 ? 0 : part.indexOf("m") + 1;
    if (start > 0)
      style = restyle(
        style,
        part
          .slice(0, start - 1)
          .split(";")
          .map(Number),
      );
    if (start === part.length) return;

    const css = cssOf(style);
    const parent = css ? row.appendChild(document.createElement("span")) : row;
    if (css) parent.style.cssText = css;
    parent.append(...withLinks(part.slice(start)));
  });
  return row;
}

/** A pane of lines that stays scrolled to its end, unless the user scrolls up. */
export class Screen {
  #lines = document.createElement("div");
  /** @type {Map<string, HTMLElement>} The rows by the ids of their lines, in their order. */
  #rows = new Map();
  /** The height of the element when it was last scrolled; 0 while it is not in the document. */
  #height = 0;
  /** Whether lines were dropped at the top. */
  isCut = false;
  element = Object.assign(document.createElement("div"), { className: "screen", tabIndex: 0 });

  constructor() {
    this.element.append(this.#lines);
    new ResizeObserver(() => this.#scroll(this.#isAtEnd())).observe(this.element);
  }

  clear() {
    this.#lines.replaceChildren();
    this.#rows.clear();
    this.isCut = false;
  }

  /** @param {LogLine[]} lines Each one replaces the line with its id, and goes to the end. */
  add(lines) {
    const follows = this.#isAtEnd();
    for (const line of lines) {
      this.#remove(line.id);
      if (line.text !== null) this.#rows.set(line.id, this.#lines.appendChild(rowOf(line)));
    }
    for (const id of this.#rows.keys()) {
      if (this.#rows.size <= LINES_MAX) break;
      this.#remove(id);
      this.isCut = true;
    }
    this.#scroll(follows);
  }

  /** @param {string} id */
  #remove(id) {
    this.#rows.get(id)?.remove();
    this.#rows.delete(id);
  }

  #isAtEnd() {
    const { scrollHeight, scrollTop, clientHeight } = this.element;
    const height = Math.max(this.#height, clientHeight);
    return this.#height === 0 || scrollHeight - scrollTop - height < 24;
  }

  /** @param {boolean} follows */
  #scroll(follows) {
    if (follows) this.element.scrollTop = this.element.scrollHeight;
    this.#height = this.element.clientHeight;
  }
}
