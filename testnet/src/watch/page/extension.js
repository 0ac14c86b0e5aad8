// Adds the view of the links to the page.

/** @import { Page } from "../types.js" */
import { h, render } from "../dom.js";
import { caption, cards, heading, legend } from "./panel.js";
import { Picture } from "./picture.js";
import { Replay, SPEEDS } from "./replay.js";
import { transport } from "./transport.js";

/** @param {Replay} replay */
const speedIndex = (replay) => SPEEDS.indexOf(Math.abs(replay.frame?.speed ?? 1));

/** @type {[key: string, label: string, meaning: string, act: (replay: Replay) => void][]} */
const KEYS = [
  [" ", "Space", "play", (replay) => replay.play(1)],
  ["b", "b", "backwards", (replay) => replay.play(-1)],
  ["ArrowLeft", "←", "", (replay) => replay.step(-1)],
  ["ArrowRight", "→", "step", (replay) => replay.step(1)],
  ["-", "-", "", (replay) => replay.setSpeed(speedIndex(replay) - 1)],
  ["+", "+", "speed", (replay) => replay.setSpeed(speedIndex(replay) + 1)],
  ["j", "j", "", (replay) => replay.moveSelection(1)],
  ["k", "k", "choose a node", (replay) => replay.moveSelection(-1)],
  ["x", "x", "kill or restart it", (replay) => replay.toggleNode()],
  ["c", "c", "kill the controller", (replay) => replay.killController()],
  ["n", "n", "cut or heal the network", (replay) => replay.toggleCut()],
  ["w", "w", "watch a report", (replay) => replay.slowMotion()],
];

/** @param {Page} page */
export default function (page) {
  const replay = new Replay(page);
  page.addView({
    id: "links",
    title: "Links",
    isDefault: true,
    open: (root, signal) => open(page, replay, root, signal),
  });
}

/**
 * @param {Page} page
 * @param {Replay} replay
 * @param {HTMLElement} root
 * @param {AbortSignal} signal
 */
function open(page, replay, root, signal) {
  const picture = new Picture(page);
  picture.root.role = "img";
  picture.root.ariaLabel = "The nodes on a ring, with their links and GPUs";
  const controls = transport(replay);
  const keys = KEYS.map(([, label, meaning]) => [
    h("kbd", {}, label),
    meaning && h("span", {}, meaning),
  ]);
  const show = () => {
    const { frame } = replay;
    if (!frame) return render(root, h("p.empty", {}, "Starting the nodes…"));
    const header = [h("header", {}, heading(frame)), legend(page, frame)];
    render(
      root,
      h("section.card.stage", {}, header, picture.root, caption(replay, frame), controls(frame)),
      h("aside.stack", {}, cards(replay, frame)),
      h("p.keys.muted.small.optional", {}, keys),
    );
    picture.draw(frame, replay.selected);
  };
  const animate = () => {
    if (signal.aborted) return;
    if (replay.frame) picture.animate(replay.frame, replay.now());
    requestAnimationFrame(animate);
  };
  const hover = (/** @type {number | undefined} */ node) => {
    if (node === picture.hovered) return;
    picture.hovered = node;
    picture.root.classList.toggle("on-node", node !== undefined);
    if (replay.frame) picture.draw(replay.frame, replay.selected);
  };
  picture.root.onpointermove = (event) => hover(picture.nodeAt(event));
  picture.root.onpointerleave = () => hover(undefined);
  picture.root.onclick = (event) => replay.select(picture.nodeAt(event) ?? replay.selected);
  addEventListener("resize", show, { signal });
  document.addEventListener("keydown", (event) => onKey(replay, event), { signal });
  show();
  // It also tells about a change of the theme.
  page.watch(signal, show);
  void replay.follow(signal, show);
  animate();
}

/**
 * @param {Replay} replay
 * @param {KeyboardEvent} event
 */
function onKey(replay, event) {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  // Space presses a button that has the focus.
  if (target instanceof Element && target.closest(key === " " ? "button, dialog" : "dialog"))
    return;
  const act = KEYS.find(([known]) => known === key)?.[3];
  if (!act) return;
  event.preventDefault();
  act(replay);
}
