// The replay as the page knows it: the latest frame, and the requests that change it.
//
// Times are microseconds of virtual time. Nodes are named by their number.

/** @import { Page } from "../types.js" */
import { toApiError } from "../api.js";
import { pause, RETRY, whileVisible } from "../store.js";

/**
 * The JSON of `player.rs`, `recording.rs` and `run.rs`.
 * @typedef {{ up: boolean, follows: number | null, sees: number, gpus: (number | null)[],
 *   reported: number }} NodeState
 * @typedef {{ at: number, origin: number, is_claim: boolean,
 *   hops: [number, number, number][] }} Spread
 * @typedef {{ do: "kill" | "restart", node: number } | { do: "cut", nodes: number[] }
 *   | { do: "heal" } | { do: "cancel", job: string }} Action
 * @typedef {Action & { at: number }} Click
 * @typedef {{ playing?: boolean, speed?: number, at?: number }} Control
 * @typedef {{ seed: number, users: string[], ring: number[], playing: boolean, speed: number,
 *   wanted: number, at: number, simulated: number, recorded: number, length: number,
 *   clicks: Click[], problem: string | null, nodes: NodeState[],
 *   claims: { at: number, node: number, term: number }[], links_key: string,
 *   links: [number, number][], spread_key: string, spread: Spread | null }} Frame
 */

export const SPEEDS = [0.02, 0.1, 1, 5, 20];

/** Real milliseconds that one step stands for. */
const STEP = 250;

/** How many colours tell controllers apart. */
export const TONES = 3;

export class Replay {
  /** @type {Frame | undefined} */
  frame;
  /** The node that the user has chosen. */
  selected = 0;
  /** Why the last request of the user has failed. */
  error = "";
  /** The share of the chosen speed that the simulation reaches. */
  pace = 1;
  #page;
  #received = 0;
  /** @type {Promise<void>} Requests are sent one after the other, to keep their order. */
  #sent = Promise.resolve();
  /** @type {Control | undefined} Changes of the clock that are not sent yet. */
  #control;
  #wake = () => {};

  /** @param {Page} page */
  constructor(page) {
    this.#page = page;
  }

  /**
   * Calls `show` with each new frame until `signal` is aborted.
   * @param {AbortSignal} signal
   * @param {(frame: Frame) => void} show
   */
  async follow(signal, show) {
    while (!signal.aborted) {
      await whileVisible();
      const woken = new Promise((resolve) => (this.#wake = () => resolve(undefined)));
      const query = { links: this.frame?.links_key, spread: this.frame?.spread_key };
      // The page's banner tells about a lost server.
      const next = await this.#page.api("/watch/frame", { query, signal }).catch(() => null);
      if (next) show(this.#take(next));
      const isStill = next && !next.playing && next.simulated === next.wanted;
      await Promise.race([woken, pause(!next || isStill ? RETRY : 80 + next.nodes.length / 4)]);
    }
  }

  /** @param {Frame} next Lacks the links and the spread if they are the same as before. */
  #take(next) {
    const [last, now] = [this.frame, performance.now()];
    if (last?.links_key === next.links_key) next.links = last.links;
    if (last?.spread_key === next.spread_key) next.spread = last.spread;
    const measured = last ? (next.at - last.at) / 1000 / (now - this.#received) : 0;
    const share = Math.max(0, Math.min(1, measured / next.speed));
    this.pace = last?.playing ? 0.85 * this.pace + 0.15 * share : 1;
    [this.frame, this.#received] = [next, now];
    return next;
  }

  /** The time to draw. It moves on between frames. */
  now() {
    if (!this.frame?.playing) return this.frame?.at ?? 0;
    const passed = Math.min(performance.now() - this.#received, 500) * 1000;
    return this.frame.at + passed * this.pace * this.frame.speed;
  }

  /**
   * @param {string} path
   * @param {() => unknown} body
   */
  #post(path, body) {
    this.#sent = this.#sent.then(async () => {
      try {
        await this.#page.api(path, { method: "POST", body: body() });
        this.error = "";
      } catch (error) {
        this.error = toApiError(error).message;
      }
      this.#wake();
    });
  }

  /** @param {Control} control Is merged with the last one if that still waits. */
  control(control) {
    const waits = this.#control !== undefined;
    this.#control = { ...this.#control, ...control };
    // The next key may come before the next frame.
    if (this.frame) {
      const { playing = this.frame.playing, speed = this.frame.speed } = control;
      Object.assign(this.frame, { playing, speed, wanted: control.at ?? this.frame.wanted });
    }
    if (waits) return;
    this.#post("/watch/clock", () => {
      const merged = this.#control;
      this.#control = undefined;
      return merged;
    });
  }

  /** @param {Action} action */
  click(action) {
    this.#post("/watch/clicks", () => action);
  }

  /** @param {number} direction 1 or -1. Pauses if it plays that way already. */
  play(direction) {
    if (!this.frame) return;
    const speed = direction * Math.abs(this.frame.speed);
    this.control({ playing: !this.frame.playing || speed !== this.frame.speed, speed });
  }

  /** @param {number} direction 1 or -1. */
  step(direction) {
    if (!this.frame) return;
    const { wanted, speed, length } = this.frame;
    const at = Math.round(wanted + direction * Math.abs(speed) * STEP * 1000);
    this.control({ playing: false, at: Math.max(0, Math.min(length, at)) });
  }

  /** @param {number} index Of `SPEEDS`. */
  setSpeed(index) {
    if (this.frame && SPEEDS[index]) {
      this.control({ speed: Math.sign(this.frame.speed) * SPEEDS[index] });
    }
  }

  /** Plays the latest report or claim again, slowly. */
  slowMotion() {
    if (!this.frame?.spread) return;
    this.control({ at: this.frame.spread.at, speed: SPEEDS[0], playing: true });
  }

  /** Kills the running controller with the most followers. */
  killController() {
    const group = this.frame && groups(this.frame).find((it) => it.isInOffice);
    if (!group) return;
    this.selected = group.controller;
    this.click({ do: "kill", node: group.controller });
  }

  /** Cuts the ring in half, or heals a cut. */
  toggleCut() {
    if (!this.frame) return;
    const nodes = this.frame.ring.slice(0, this.frame.ring.length / 2);
    this.click(cutOff(this.frame).size ? { do: "heal" } : { do: "cut", nodes });
  }

  /** Kills or restarts the selected node. */
  toggleNode() {
    const node = this.selected;
    this.click({ do: this.frame?.nodes[node].up ? "kill" : "restart", node });
  }

  /** @param {number} step Selects the node so many places further on the ring. */
  moveSelection(step) {
    const ring = this.frame?.ring ?? [0];
    this.selected = ring[(ring.indexOf(this.selected) + step + ring.length) % ring.length];
    this.#wake();
  }

  /** @param {number} node */
  select(node) {
    this.selected = node;
    this.#wake();
  }
}

/**
 * The nodes on one side of the present cut.
 * @param {Frame} frame
 */
export function cutOff(frame) {
  const last = frame.clicks.findLast((it) => it.at <= frame.at && /^(cut|heal)$/.test(it.do));
  return new Set(last?.do === "cut" ? last.nodes : []);
}

/**
 * The controllers that have followers, the largest group first.
 * @param {Frame} frame
 */
export function groups(frame) {
  /** @type {Map<number, number>} */
  const sizes = new Map();
  for (const { follows } of frame.nodes) {
    if (follows !== null) sizes.set(follows, (sizes.get(follows) ?? 0) + 1);
  }
  const all = [...sizes].map(([controller, size]) => {
    const index = frame.claims.findLastIndex((claim) => claim.node === controller);
    const isInOffice = frame.nodes[controller].follows === controller;
    const [term, tone] = [frame.claims[index]?.term ?? 0, Math.max(0, index) % TONES];
    return { controller, size, term, tone, isInOffice };
  });
  return all.sort((one, other) => other.size - one.size);
}

/** @param {number} time Returns it as `1:07.250`. */
export function clock(time) {
  const millis = Math.floor(time / 1000);
  const seconds = ((millis % 60_000) / 1000).toFixed(3).padStart(6, "0");
  return `${Math.floor(millis / 60_000)}:${seconds}`;
}
