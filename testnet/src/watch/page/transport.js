// The controls of the clock: play, step, speed and the time slider.

/** @import { Tag } from "../dom.js" */
/** @import { Frame, Replay } from "./replay.js" */
import { element, h } from "../dom.js";
import { clock, SPEEDS } from "./replay.js";

const ICONS = {
  back: "M12 2v12L3 8z",
  pause: "M3 2h4v12H3zM9 2h4v12H9z",
  play: "M4 2v12l9-6z",
  stepBack: "M3 3h2v10H3zM13 3v10L6 8z",
  stepOn: "M11 3h2v10h-2zM3 3v10l7-5z",
};

/** The slider grows by so many microseconds, so that its scale seldom changes. */
const SPAN = 60_000_000;

/**
 * Returns a function that describes the controls for a frame.
 * @param {Replay} replay
 */
export function transport(replay) {
  const slider = /** @type {HTMLInputElement} */ (element("input"));
  Object.assign(slider, { type: "range", id: "time", step: "any", ariaLabel: "Time" });
  slider.oninput = () => replay.control({ playing: false, at: Math.round(slider.valueAsNumber) });
  return (/** @type {Frame} */ frame) => {
    const furthest = Math.max(frame.recorded, frame.clicks.at(-1)?.at ?? 0);
    const end = Math.min(frame.length, (Math.round(furthest / SPAN) + 1) * SPAN);
    if (!slider.matches(":active")) Object.assign(slider, { max: end, value: frame.wanted });
    slider.ariaValueText = clock(frame.wanted);
    const share = (/** @type {number} */ time) => Math.min(1, time / Number(slider.max));
    const marks = frame.clicks.map((click) => h("i", { vars: { at: share(click.at) } }));
    const vars = { at: share(frame.at), recorded: share(frame.recorded) };
    return h(
      "div.transport",
      {},
      h("div.buttons", {}, buttons(replay, frame)),
      h("output", { id: "clock", "aria-live": "off" }, clock(frame.at)),
      h("div.track", { vars }, marks, slider),
      h("div.choice", { role: "group", "aria-label": "Speed" }, speeds(replay, frame)),
    );
  };
}

/**
 * @param {Replay} replay
 * @param {Frame} frame
 */
function buttons(replay, { playing, speed }) {
  /** @type {(id: string, title: string, d: string, onclick: () => void) => Tag} */
  const button = (id, title, d, onclick) => {
    const icon = h("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, h("path", { d }));
    return h("button.icon", { id, title, "aria-label": title, onclick }, icon);
  };
  /** @type {(id: "back" | "play", title: string, direction: number) => Tag} */
  const play = (id, title, direction) => {
    const isOn = playing && Math.sign(speed) === direction;
    const icon = ICONS[isOn ? "pause" : id];
    return button(id, isOn ? "Pause" : title, icon, () => replay.play(direction));
  };
  return [
    button("step-back", "Step back", ICONS.stepBack, () => replay.step(-1)),
    play("back", "Play backwards", -1),
    play("play", "Play", 1),
    button("step-on", "Step forward", ICONS.stepOn, () => replay.step(1)),
  ];
}

/**
 * @param {Replay} replay
 * @param {Frame} frame
 */
function speeds(replay, frame) {
  return SPEEDS.map((speed, index) => {
    const isOn = String(speed === Math.abs(frame.speed));
    const props = { "aria-pressed": isOn, onclick: () => replay.setSpeed(index) };
    return h("button", props, speed < 1 ? `1/${1 / speed}` : `${speed}×`);
  });
}
