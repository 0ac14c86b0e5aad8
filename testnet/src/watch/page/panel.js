// The picture in words, and the buttons that change the mesh.

/** @import { Page } from "../types.js" */
/** @import { Tag } from "../dom.js" */
/** @import { Click, Frame, Replay } from "./replay.js" */
import { h } from "../dom.js";
import { count, number } from "../format.js";
import { STRETCH } from "./picture.js";
import { clock, cutOff, groups, TONES } from "./replay.js";

/** How many of the latest clicks and elections are listed. */
const MOMENTS_MAX = 6;

/**
 * The colours of the GPUs.
 * @param {Page} page
 * @param {Frame} frame
 */
export function legend(page, { users }) {
  const all = users.map((user) => h("span.user", { class: page.userClass(user) }, user));
  const free = h("span.user.unused", {}, "free");
  return h("p.legend.small", {}, h("span.muted", {}, "GPUs"), all, free);
}

/**
 * The line above the picture.
 * @param {Frame} frame
 */
export function heading({ nodes, links, seed }) {
  const gpus = nodes.flatMap((node) => node.gpus);
  const used = gpus.filter((user) => user !== null).length;
  const sizes = `${count(nodes.length, "node")} · ${count(links.length, "link")}`;
  const usage = `${number(used)} of ${number(gpus.length)} GPUs in use`;
  return [
    h("h2", {}, `Simulated mesh, seed ${seed}`),
    h("span.muted.clip", {}, `${sizes} · ${usage}`),
  ];
}

/**
 * The line below the picture: the message that is drawn, or why the picture is late.
 * @param {Replay} replay
 * @param {Frame} frame
 */
export function caption(replay, { spread, speed, playing, at, wanted, problem }) {
  if (problem || replay.error) return h("p.notice", { role: "alert" }, problem ?? replay.error);
  const parts = [];
  if (spread) {
    const took = Math.round(Math.max(...spread.hops.map(([, , delay]) => delay)) / 1000);
    const what = `The ${spread.is_claim ? "claim" : "report"} of n${spread.origin}`;
    const slower = Math.abs(speed) >= 1 ? `, drawn ${STRETCH} times slower` : "";
    parts.push(`${what} reaches ${count(spread.hops.length, "node")} in ${took} ms${slower}.`);
  }
  if (!playing && wanted > at) parts.push(`Simulating up to ${clock(wanted)}…`);
  if (playing && replay.pace < 0.7) {
    parts.push(`This computer simulates at ${(replay.pace * speed).toPrecision(2)}×.`);
  }
  return h("p.caption.muted.small", { id: "caption" }, parts.join(" "));
}

/**
 * The cards beside the picture.
 * @param {Replay} replay
 * @param {Frame} frame
 */
export function cards(replay, frame) {
  return [controllers(replay, frame), selection(replay, frame), moments(replay, frame)];
}

/**
 * @param {string} id
 * @param {string} text
 * @param {() => void} onclick
 */
function button(id, text, onclick, disabled = false) {
  return h("button", { id, onclick, disabled, class: /^Kill/.test(text) && "danger" }, text);
}

/**
 * @param {Replay} replay
 * @param {Frame} frame
 */
function controllers(replay, frame) {
  const all = groups(frame);
  /** @type {(tone: string, text: string, size: number) => Tag | false} */
  const row = (tone, text, size) =>
    size > 0 &&
    h(
      "li",
      { class: tone, vars: { share: size / frame.nodes.length } },
      h("span", {}, text),
      h("span.muted", {}, count(size, "node")),
    );
  const rows = all.map(({ controller, term, tone, size, isInOffice }) => {
    const state = isInOffice ? `term ${term}` : frame.nodes[controller].up ? "resigned" : "killed";
    return row(`tone-${tone}`, `Follow n${controller}, ${state}`, size);
  });
  const running = frame.nodes.filter((node) => node.up);
  const without = running.filter((node) => node.follows === null).length;
  rows.push(row(`tone-${TONES}`, "No controller", without));
  rows.push(row("killed", "Killed", frame.nodes.length - running.length));
  const [isCut, isVacant] = [cutOff(frame).size > 0, !all.some((it) => it.isInOffice)];
  const actions = h(
    "div.toolbar",
    {},
    button("kill-controller", "Kill the controller", () => replay.killController(), isVacant),
    button("cut", isCut ? "Heal the network" : "Cut the network", () => replay.toggleCut()),
    button("slow", "Watch a report spread", () => replay.slowMotion(), !frame.spread),
  );
  const list = h("ul.groups", { id: "groups" }, rows);
  const header = h("header", {}, h("h2", {}, "Controller"));
  return h("section.card", {}, header, h("div.padded.stack", {}, actions, list));
}

/**
 * @param {Replay} replay
 * @param {Frame} frame
 */
function selection(replay, frame) {
  const node = replay.selected;
  const { up, follows, sees, gpus } = frame.nodes[node];
  const links = frame.links.filter((ends) => ends.includes(node)).length;
  const used = `${gpus.filter((user) => user !== null).length} of ${gpus.length} GPUs in use`;
  const role =
    follows === node ? "controller" : follows === null ? "electing" : `follows n${follows}`;
  const facts = up
    ? `${count(links, "link")} · ${used} · ${number(sees)} alive in its view`
    : "Its daemon is killed. Its tasks keep running.";
  const header = h(
    "header",
    {},
    h("h2", { id: "selected", "aria-live": "polite" }, `Node n${node}`),
    h("span.pill", { class: !up && "bad" }, up ? role : "killed"),
    h("span.muted.small.push", {}, "click a node to choose it"),
  );
  const actions = h(
    "div.toolbar",
    {},
    button("toggle-node", `${up ? "Kill" : "Restart"} n${node}`, () => replay.toggleNode()),
    button("isolate", "Cut it off", () => replay.click({ do: "cut", nodes: [node] })),
  );
  return h(
    "section.card",
    {},
    header,
    h("div.padded.stack", {}, actions, h("p.muted.small", {}, facts)),
  );
}

/** @param {Click} click */
function describe(click) {
  switch (click.do) {
    case "cancel":
      return `You cancel job ${click.job}`;
    case "cut":
      if (click.nodes.length === 1) return `You cut off n${click.nodes[0]}`;
      return `You cut off ${click.nodes.length} nodes`;
    case "heal":
      return "You heal the network";
    default:
      return `You ${click.do} n${click.node}`;
  }
}

/**
 * @param {Replay} replay
 * @param {Frame} frame
 */
function moments(replay, frame) {
  const all = [
    ...frame.clicks.map((click) => ({ at: click.at, text: describe(click) })),
    ...frame.claims.map(({ at, node }) => ({ at, text: `n${node} becomes controller` })),
  ].sort((one, other) => other.at - one.at);
  // A few later clicks stay in the list, so that the user sees what comes next.
  const first = Math.max(0, all.filter(({ at }) => at > frame.at).length - MOMENTS_MAX / 2);
  const rows = all.slice(first, first + MOMENTS_MAX).map(({ at, text }) => {
    const onclick = () => replay.control({ at, playing: false });
    const jump = h("button.plain", { onclick, title: "Go to this moment" }, clock(at));
    return h("li", { key: `${at} ${text}`, class: at > frame.at && "muted" }, jump, text);
  });
  const note = "Your clicks are part of the replay. A click in the past drops the later ones.";
  const list = h("ol.moments", { id: "moments" }, rows);
  const header = h("header", {}, h("h2", {}, "Replay"));
  return h(
    "section.card",
    {},
    header,
    h("div.padded.stack", {}, list, h("p.muted.small", {}, note)),
  );
}
