// Draws the mesh as a ring in the order of node ids: links inside, GPUs outside.
//
// There are three canvases on top of each other, because ten thousand links are too many to draw
// for each move of a message.

/** @import { Page } from "../types.js" */
/** @import { Frame, Spread } from "./replay.js" */
import { element } from "../dom.js";
import { cutOff, groups, TONES } from "./replay.js";

/** @typedef {{ x: number, y: number, angle: number }} Place */

/** From normal speed on, a message is drawn so many times slower, or it would be one flash. */
export const STRETCH = 15;

/** Microseconds in which the trace of a message fades. */
const FADE = 25_000;

/** Up to so many nodes, all have a label. */
const LABELS_MAX = 40;

const TURN = 2 * Math.PI;
const STILL = matchMedia("(prefers-reduced-motion: reduce)");

export class Picture {
  root = element("div", "picture");
  /** @type {number | undefined} The node under the pointer. */
  hovered;
  #page;
  #links = this.#layer();
  #messages = this.#layer();
  #nodes = this.#layer();
  #probe = this.root.appendChild(element("span"));
  /** @type {Map<string, string>} */
  #colours = new Map();
  /** @type {Place[]} */
  #places = [];
  /** @type {string[]} The colour of each node's controller. */
  #tones = [];
  #centre = { x: 0, y: 0 };
  #radius = 0;
  /** The length of one GPU, and the radius of a node. */
  #cell = 0;
  #dot = 0;
  #drawn = { layout: "", links: "", linksAt: 0, messages: "" };

  /** @param {Page} page */
  constructor(page) {
    this.#page = page;
  }

  #layer() {
    const canvas = this.root.appendChild(document.createElement("canvas"));
    return /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d"));
  }

  /**
   * The value of a CSS variable as a colour that a canvas accepts.
   * @param {string} name
   * @param {string} className
   */
  #colour(name, className = "") {
    const key = `${name} ${className}`;
    if (!this.#colours.has(key)) {
      this.#probe.className = className;
      this.#probe.style.color = `var(--${name})`;
      this.#colours.set(key, getComputedStyle(this.#probe).color);
    }
    return this.#colours.get(key) ?? "";
  }

  /** @param {CanvasRenderingContext2D} layer */
  #clear(layer) {
    const { width, height } = layer.canvas;
    layer.reset();
    layer.clearRect(0, 0, width, height);
    layer.scale(devicePixelRatio, devicePixelRatio);
    return layer;
  }

  /**
   * Places the nodes. The two sides of a cut move apart.
   * @param {Frame} frame
   * @param {Set<number>} cut
   */
  #layOut({ ring }, cut) {
    const { clientWidth: width, clientHeight: height } = this.root;
    for (const { canvas } of [this.#links, this.#messages, this.#nodes]) {
      [canvas.width, canvas.height] = [width * devicePixelRatio, height * devicePixelRatio];
    }
    const half = Math.max(60, Math.min(width, height) / 2);
    const gap = cut.size ? half * 0.08 : 0;
    this.#centre = { x: width / 2, y: height / 2 };
    this.#cell = half * 0.021;
    this.#radius = half - 8 * this.#cell - 22 - (width > height + 2 * gap ? 0 : gap);
    this.#dot = Math.max(1, Math.min(half / 40, (0.3 * TURN * this.#radius) / ring.length));
    const angle = (/** @type {number} */ rank) => ((rank + 0.5) / ring.length - 0.25) * TURN;
    const angles = ring.flatMap((node, rank) => (cut.has(node) ? [angle(rank)] : []));
    const sum = (/** @type {(angle: number) => number} */ of) =>
      angles.reduce((total, it) => total + of(it), 0);
    const away = Math.atan2(sum(Math.sin), sum(Math.cos));
    ring.forEach((node, rank) => {
      const shift = cut.has(node) ? gap : cut.size > 1 ? -gap : 0;
      const x = width / 2 + Math.cos(angle(rank)) * this.#radius + Math.cos(away) * shift;
      const y = height / 2 + Math.sin(angle(rank)) * this.#radius + Math.sin(away) * shift;
      this.#places[node] = { x, y, angle: angle(rank) };
    });
  }

  /**
   * The node nearest to a pointer, unless the pointer is far from the ring.
   * @param {MouseEvent} event
   */
  nodeAt({ clientX, clientY }) {
    const { left, top } = this.root.getBoundingClientRect();
    const far = this.#places.map(({ x, y }) => Math.hypot(left + x - clientX, top + y - clientY));
    const least = Math.min(...far);
    return least < 10 * this.#cell + 10 ? far.indexOf(least) : undefined;
  }

  /**
   * @param {Frame} frame
   * @param {number} selected
   */
  draw(frame, selected) {
    const cut = cutOff(frame);
    const { clientWidth, clientHeight } = this.root;
    const theme = getComputedStyle(this.root).color;
    const layout = [clientWidth, clientHeight, devicePixelRatio, theme, ...cut].join();
    if (layout !== this.#drawn.layout) {
      this.#colours.clear();
      this.#layOut(frame, cut);
      this.#drawn = { layout, links: "", linksAt: -Infinity, messages: "" };
    }
    const tones = new Map(groups(frame).map(({ controller, tone }) => [controller, tone]));
    const toneOf = (/** @type {number | null} */ follows) => tones.get(follows ?? -1) ?? TONES;
    this.#tones = frame.nodes.map(({ follows }) => this.#colour("tone", `tone-${toneOf(follows)}`));
    const links = [frame.links_key, ...frame.nodes.map(({ follows }) => toneOf(follows))].join();
    const hasRested = performance.now() - this.#drawn.linksAt > frame.links.length / 5;
    if (links !== this.#drawn.links && (hasRested || !frame.playing)) {
      this.#drawLinks(frame, cut);
      Object.assign(this.#drawn, { links, linksAt: performance.now() });
    }
    const layer = this.#clear(this.#nodes);
    this.#drawLinksOf(layer, frame, this.hovered ?? selected);
    this.#drawGpus(layer, frame);
    this.#drawNodes(layer, frame);
    this.#drawLabels(layer, frame, selected);
  }

  /**
   * Adds a part of the curve of a link to the path, and returns where that part ends.
   * @param {CanvasRenderingContext2D} layer
   * @param {number} from
   * @param {number} to
   */
  #curve(layer, from, to, part = 1) {
    const [a, b] = [this.#places[from], this.#places[to]];
    // Short links stay near the ring. Long ones bend towards the centre.
    const pull = Math.min(0.75, 0.06 + Math.hypot(a.x - b.x, a.y - b.y) / this.#radius / 2.2);
    const bend = mix(mix(a, b, 0.5), this.#centre, pull);
    const control = mix(a, bend, part);
    const end = mix(control, mix(bend, b, part), part);
    layer.moveTo(a.x, a.y);
    layer.quadraticCurveTo(control.x, control.y, end.x, end.y);
    return end;
  }

  /**
   * @param {Frame} frame
   * @param {Set<number>} cut
   */
  #drawLinks({ links }, cut) {
    const layer = this.#clear(this.#links);
    const ink = Math.min(0.45, (0.29 * this.#radius ** 0.5) / (links.length + 1) ** 0.52);
    for (const [a, b] of links) {
      const isCut = cut.has(a) !== cut.has(b);
      const tone = this.#tones[a] === this.#tones[b] ? this.#tones[a] : this.#colour("muted");
      layer.strokeStyle = isCut ? this.#colour("bad") : tone;
      layer.globalAlpha = ink;
      layer.setLineDash(isCut && links.length < 3000 ? [2, 5] : []);
      layer.beginPath();
      this.#curve(layer, a, b);
      layer.stroke();
    }
  }

  /**
   * @param {CanvasRenderingContext2D} layer
   * @param {Frame} frame
   * @param {number} node
   */
  #drawLinksOf(layer, { links }, node) {
    const own = links.filter((ends) => ends.includes(node));
    layer.beginPath();
    for (const [a, b] of own) this.#curve(layer, a, b);
    layer.strokeStyle = this.#colour("text");
    layer.globalAlpha = Math.min(0.6, (this.hovered === undefined ? 0.8 : 3) / own.length ** 0.5);
    layer.stroke();
  }

  /**
   * The point at a distance outside a node.
   * @param {number} node
   * @param {number} distance
   * @returns {[number, number]}
   */
  #outside(node, distance) {
    const { x, y, angle } = this.#places[node];
    return [x + Math.cos(angle) * distance, y + Math.sin(angle) * distance];
  }

  /**
   * @param {CanvasRenderingContext2D} layer
   * @param {Frame} frame
   */
  #drawGpus(layer, { nodes, users }) {
    const colours = users.map((user) => this.#colour("user", this.#page.userClass(user)));
    const room = (TURN * this.#radius) / nodes.length;
    layer.lineWidth = Math.min(room < 4 ? room : 0.72 * room, 4 * this.#cell);
    nodes.forEach(({ up, gpus }, node) => {
      layer.globalAlpha = up ? 1 : 0.3;
      gpus.forEach((user, index) => {
        const start = this.#dot + 5 + index * this.#cell;
        layer.strokeStyle = user === null ? this.#colour("free") : colours[user];
        layer.beginPath();
        layer.moveTo(...this.#outside(node, start));
        layer.lineTo(...this.#outside(node, start + 0.8 * this.#cell));
        layer.stroke();
      });
    });
  }

  /**
   * @param {CanvasRenderingContext2D} layer
   * @param {Frame} frame
   */
  #drawNodes(layer, { nodes }) {
    layer.globalAlpha = 1;
    nodes.forEach(({ up }, node) => {
      if (up) disc(layer, this.#places[node], this.#dot, this.#tones[node]);
    });
    const size = Math.max(4, this.#dot);
    nodes.forEach(({ up, follows }, node) => {
      const { x, y } = this.#places[node];
      if (follows === node) {
        disc(layer, { x, y }, size + 5.5, this.#tones[node]);
        disc(layer, { x, y }, size + 3.5, this.#colour("card"));
        disc(layer, { x, y }, size + 1, this.#tones[node]);
      } else if (!up) {
        disc(layer, { x, y }, size + 3, this.#colour("card"));
        Object.assign(layer, { strokeStyle: this.#colour("bad"), lineWidth: 2, lineCap: "round" });
        layer.beginPath();
        for (const side of [size, -size]) {
          layer.moveTo(x - size, y - side);
          layer.lineTo(x + size, y + side);
        }
        layer.stroke();
      }
    });
  }

  /**
   * @param {CanvasRenderingContext2D} layer
   * @param {Frame} frame
   * @param {number} selected
   */
  #drawLabels(layer, { nodes }, selected) {
    const { fontFamily } = getComputedStyle(this.root);
    Object.assign(layer, { textAlign: "center", textBaseline: "middle", lineJoin: "round" });
    nodes.forEach(({ up, follows, gpus }, node) => {
      const isChosen = node === selected || node === this.hovered;
      const isSpecial = isChosen || follows === node || !up;
      if (!isSpecial && nodes.length > LABELS_MAX) return;
      layer.font = `${isSpecial ? 650 : 400} 12px ${fontFamily}`;
      const { x, y, angle } = this.#places[node];
      const half = layer.measureText(`n${node}`).width / 2;
      const clear = 13 + Math.abs(Math.cos(angle)) * (half - 4);
      const [left, top] = this.#outside(node, this.#dot + gpus.length * this.#cell + clear);
      const inside = Math.max(half, Math.min(2 * this.#centre.x - half, left));
      Object.assign(layer, { strokeStyle: this.#colour("card"), lineWidth: 4 });
      layer.strokeText(`n${node}`, inside, top);
      const colour = this.#colour(!up ? "bad" : isChosen ? "text" : "muted");
      layer.fillStyle = follows === node ? this.#tones[node] : colour;
      layer.fillText(`n${node}`, inside, top);
      if (!isChosen) return;
      Object.assign(layer, { strokeStyle: this.#colour("text"), lineWidth: 1.25 });
      layer.beginPath();
      layer.arc(x, y, Math.max(4, this.#dot) + (follows === node ? 8 : 4), 0, TURN);
      layer.stroke();
    });
  }

  /**
   * Draws what moves between frames: the latest message, and a ring for each new report.
   * @param {Frame} frame
   * @param {number} now
   */
  animate(frame, now) {
    const state = [now, frame.spread_key, frame.speed].join();
    if (state === this.#drawn.messages || !this.#places.length) return;
    this.#drawn.messages = state;
    const layer = this.#clear(this.#messages);
    const speed = Math.abs(frame.speed);
    // Slow motion is what the user has asked for, so it is drawn in any case.
    if (speed > 5 || (speed >= 1 && STILL.matches)) return;
    const stretch = speed < 1 ? 1 : STRETCH;
    frame.nodes.forEach(({ reported }, node) => {
      const age = (now - reported) / stretch / (2 * FADE);
      if (reported === 0 || age < 0 || age >= 1) return;
      layer.globalAlpha = 0.5 * (1 - age);
      disc(layer, this.#places[node], this.#dot + 3 + 14 * age, this.#tones[node]);
    });
    if (frame.spread) this.#drawSpread(layer, frame.spread, (now - frame.spread.at) / stretch);
  }

  /**
   * @param {CanvasRenderingContext2D} layer
   * @param {Spread} spread
   * @param {number} age
   */
  #drawSpread(layer, { hops, origin }, age) {
    const arrivals = new Map(hops.map(([, to, delay]) => [to, delay]));
    const weight = Math.min(1, (100 / hops.length) ** 0.45);
    layer.strokeStyle = this.#tones[origin];
    layer.lineWidth = hops.length > 200 ? 1 : 1.5;
    for (const [from, to, arrival] of hops) {
      const sent = arrivals.get(from) ?? 0;
      const strength = Math.min(1, 1 - (age - arrival) / FADE);
      if (age <= sent || strength <= 0) continue;
      const part = Math.min(1, (age - sent) / (arrival - sent));
      layer.globalAlpha = 0.8 * strength * (from === origin ? 1 : weight);
      layer.beginPath();
      const head = this.#curve(layer, from, to, part);
      layer.stroke();
      layer.globalAlpha = part < 1 ? 1 : 0.4 * strength;
      if (part < 1) disc(layer, head, 0.6 + 1.8 * weight, this.#colour("text"));
      else disc(layer, head, 2 * this.#dot + 1, this.#tones[origin]);
    }
  }
}

/**
 * The point at `part` of the way from `a` to `b`.
 * @param {{ x: number, y: number }} a
 * @param {{ x: number, y: number }} b
 * @param {number} part
 */
function mix(a, b, part) {
  return { x: a.x + (b.x - a.x) * part, y: a.y + (b.y - a.y) * part };
}

/**
 * @param {CanvasRenderingContext2D} layer
 * @param {{ x: number, y: number }} centre
 * @param {number} radius
 * @param {string} colour
 */
function disc(layer, { x, y }, radius, colour) {
  layer.fillStyle = colour;
  layer.beginPath();
  layer.arc(x, y, radius, 0, TURN);
  layer.fill();
}
