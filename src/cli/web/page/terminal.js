// Shows output as a terminal would, with colours and progress bars.
//
// xterm.js interprets the bytes. Its lines become plain elements, so the browser can select, search
// and wrap them. Links, titles and clipboard requests in the output have no effect.

/** @import { IBuffer, IBufferCell, IBufferLine, IMarker } from "./vendor/xterm-headless.mjs" */
import { Terminal } from "./vendor/xterm-headless.mjs";

/** Most lines that are kept. */
export const LINES_MAX = 5000;

/** The 16 standard colours, for a dark background. */
const COLOURS = (
  "#3b4252 #ff7b82 #45d694 #f0c060 #62a0ff #c89bff #46cfe8 #d5dae3 " +
  "#7f8a9e #ff9da2 #7be8b4 #ffd98a #92bdff #dcbcff #86e3f5 #ffffff"
).split(" ");

/** @param {number} index One of xterm's 256 colours. */
function paletteColour(index) {
  if (index < 16) return COLOURS[index];
  if (index >= 232) return `rgb(${Array(3).fill(8 + (index - 232) * 10)})`;
  const levels = [36, 6, 1].map((step) => Math.floor((index - 16) / step) % 6);
  return `rgb(${levels.map((level) => level && 55 + level * 40)})`;
}

/**
 * @param {number} value
 * @param {boolean} isRgb
 * @param {boolean} isPalette
 */
function colour(value, isRgb, isPalette) {
  if (isRgb) return `#${value.toString(16).padStart(6, "0")}`;
  return isPalette ? paletteColour(value) : "";
}

/** @param {IBufferCell} cell */
function styleOf(cell) {
  if (cell.isAttributeDefault()) return "";
  let text = colour(cell.getFgColor(), cell.isFgRGB(), cell.isFgPalette());
  let behind = colour(cell.getBgColor(), cell.isBgRGB(), cell.isBgPalette());
  if (cell.isInverse()) [text, behind] = [behind || "var(--screen)", text || "var(--ink)"];
  return [
    text && `color:${text}`,
    behind && `background:${behind}`,
    cell.isBold() && "font-weight:700",
    cell.isDim() && "opacity:.6",
    cell.isItalic() && "font-style:italic",
    cell.isUnderline() && "text-decoration:underline",
  ]
    .filter(Boolean)
    .join(";");
}

/**
 * Appends the text of a line, with one element for each run of cells in the same style.
 * @param {HTMLElement} row
 * @param {IBufferLine} line
 * @param {IBufferCell} cell Is overwritten.
 */
function appendLine(row, line, cell) {
  let [text, style] = ["", ""];
  const flush = () => {
    if (!style) return text && row.append(text);
    const span = Object.assign(document.createElement("span"), { textContent: text });
    span.style.cssText = style;
    row.append(span);
  };
  let end = line.length;
  while (end > 0 && line.getCell(end - 1, cell)?.getCode() === 0 && cell.isBgDefault()) end -= 1;
  for (let x = 0; x < end; x += 1) {
    // The second half of a wide character has no width.
    if (!line.getCell(x, cell)?.getWidth()) continue;
    const next = styleOf(cell);
    if (next !== style) {
      flush();
      [text, style] = ["", next];
    }
    text += cell.getChars() || " ";
  }
  flush();
}

/**
 * Elements for the lines `from..to`. A line that the terminal has wrapped is joined again.
 * @param {IBuffer} buffer
 * @param {number} from
 * @param {number} to
 */
function rowsOf(buffer, from, to) {
  /** @type {HTMLElement[]} */
  const rows = [];
  const cell = buffer.getNullCell();
  for (let y = from; y < to; y += 1) {
    const line = buffer.getLine(y);
    if (!line) break;
    if (!line.isWrapped || rows.length === 0) rows.push(document.createElement("div"));
    appendLine(rows[rows.length - 1], line, cell);
  }
  return rows;
}

/** A terminal without input. */
export class Screen {
  /** Has the lines that have scrolled out of the terminal's rows. They cannot change any more. */
  #past = document.createElement("div");
  #live = document.createElement("div");
  /** @type {IMarker | undefined} The first line that is not in `#past`. */
  #marker;
  #terminal;
  #frame = 0;
  /** The height of the element when it was last scrolled; 0 while it is not in the document. */
  #height = 0;
  isEmpty = true;
  element = Object.assign(document.createElement("div"), { className: "screen", tabIndex: 0 });

  constructor(cols = 200, rows = 50) {
    const options = { convertEol: true, allowProposedApi: true, scrollback: LINES_MAX };
    this.#terminal = new Terminal({ ...options, cols, rows, logLevel: "off" });
    this.element.append(this.#past, this.#live);
    new ResizeObserver(() => this.#scroll(this.#isAtEnd())).observe(this.element);
  }

  /**
   * Resolves when the output is interpreted, so that a fast writer waits.
   * @param {string | Uint8Array} output
   */
  async write(output) {
    this.isEmpty = false;
    await new Promise((resolve) => this.#terminal.write(output, () => resolve(undefined)));
    if (!this.#frame) this.#frame = requestAnimationFrame(() => this.#draw());
  }

  /** @param {string} text A message that is not from the job, on a line of its own. */
  async note(text) {
    const line = `[${text.replace(/\p{Cc}/gu, " ")}]`;
    if (this.isEmpty) {
      // In the terminal, the next redraw of a progress bar would erase it.
      const row = Object.assign(document.createElement("div"), { textContent: line });
      row.style.color = paletteColour(8);
      this.element.insertBefore(document.createElement("div"), this.#past).append(row);
      this.isEmpty = false;
      return;
    }
    const start = this.#terminal.buffer.active.cursorX > 0 ? "\n" : "";
    await this.write(`${start}\x1b[0;90m${line}\x1b[0m\n`);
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

  #draw() {
    this.#frame = 0;
    const follows = this.#isAtEnd();
    const buffer = this.#terminal.buffer.active;
    const from = buffer.type === "normal" ? (this.#marker?.line ?? -1) : -1;
    if (from < 0) this.#past.replaceChildren();
    // A wrapped line stays live as a whole, unless it is longer than the terminal's rows.
    let top = buffer.baseY;
    const least = Math.max(from, 0, top - this.#terminal.rows);
    while (top > least && buffer.getLine(top)?.isWrapped) top -= 1;
    this.#past.append(...rowsOf(buffer, Math.max(from, 0), top));
    for (let extra = this.#past.childElementCount - LINES_MAX; extra > 0; extra -= 1) {
      this.#past.firstChild?.remove();
    }
    this.#marker?.dispose();
    this.#marker = this.#terminal.registerMarker(top - buffer.baseY - buffer.cursorY);
    this.#updateLive(rowsOf(buffer, top, buffer.length));
    this.#scroll(follows);
  }

  /** @param {HTMLElement[]} rows Unchanged rows are kept, so that a selection in them stays. */
  #updateLive(rows) {
    while (rows.length > 0 && !rows[rows.length - 1].firstChild) rows.pop();
    const old = [...this.#live.children];
    old.slice(rows.length).forEach((row) => row.remove());
    rows.forEach((row, at) => {
      if (!old[at]) this.#live.append(row);
      else if (!old[at].isEqualNode(row)) old[at].replaceWith(row);
    });
  }
}
