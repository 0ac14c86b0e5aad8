// The frame of the page: tabs, the filter, keys, the theme, and the state of the connection.

/** @import { Page, View } from "./types.js" */
/** @import { ApiError } from "./api.js" */
import { api, stored, takeKey } from "./api.js";
import { board } from "./board.js";
import { compare } from "./compare.js";
import { element, h, render } from "./dom.js";
import { duration, userClass } from "./format.js";
import { jobs } from "./jobs.js";
import { nodes } from "./nodes.js";
import { services } from "./services.js";
import { address, followMesh, notify, setParams, watch } from "./store.js";
import { timeline } from "./timeline.js";
import { usage } from "./usage.js";

const THEME = "gpuvine-theme";

/** @param {string} id */
const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const filter = /** @type {HTMLInputElement} */ (byId("filter"));
const help = /** @type {HTMLDialogElement} */ (byId("help"));

/** @type {View[]} */
const views = [board, jobs, timeline, nodes, usage, services, compare];

/** The view that is shown, with its argument. */
let opened = { path: "", leave: new AbortController() };

function route() {
  takeKey();
  const { id, argument } = address();
  const view = views.find((view) => view.id === id) ?? views[0];
  const path = `${view.id}/${argument}`;
  if (path === opened.path) return notify();
  opened.leave.abort();
  opened = { path, leave: new AbortController() };
  const tab = (/** @type {View} */ it) =>
    h("a", { href: `#/${it.id}`, "aria-current": it === view && "page" }, it.title);
  render(byId("tabs"), views.map(tab));
  filter.hidden = !view.filter || argument !== "";
  filter.placeholder = view.filter ?? "";
  document.title = `${view.title} · gpuvine`;
  const root = element("div", `view view-${view.id}`);
  byId("view").replaceChildren(root);
  scrollTo(0, 0);
  view.open(root, opened.leave.signal, argument);
  watch(opened.leave.signal, (state) => {
    if (filter.value !== state.filter) filter.value = state.filter;
  });
}

/**
 * @param {ApiError | undefined} error
 * @param {number | undefined} age Seconds since the last answer.
 */
function showConnection(error, age) {
  document.body.classList.toggle("disconnected", error !== undefined);
  const old =
    age !== undefined && h("span", { "aria-hidden": "true" }, `shown: ${duration(age)} ago`);
  const hints = error?.hints.map((hint) => h("span", {}, hint));
  render(byId("banner"), error && [h("strong", {}, error.message), hints, old]);
}

function switchTheme() {
  const { dataset } = document.documentElement;
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  const next = (dataset.theme || system) === "dark" ? "light" : "dark";
  // Choosing the system's theme means following the system again.
  dataset.theme = next === system ? "" : next;
  stored(THEME, dataset.theme);
  notify();
}

/** @param {number} step Moves the focus by so many items. */
function moveFocus(step) {
  const items = /** @type {HTMLElement[]} */ ([...document.querySelectorAll("[data-item]")]);
  const at = items.findIndex((item) => item === document.activeElement);
  items[Math.max(0, Math.min(items.length - 1, at + step))]?.focus();
}

/** @type {Record<string, () => void>} */
const KEYS = {
  "/": () => filter.focus(),
  "?": () => help.showModal(),
  Escape: () => setParams({ q: "", page: "" }),
  c: () => document.getElementById("cancel")?.click(),
  j: () => moveFocus(1),
  k: () => moveFocus(-1),
  t: switchTheme,
};

/** @param {KeyboardEvent} event */
function onKey(event) {
  const { key, target } = event;
  if (event.ctrlKey || event.metaKey || event.altKey || event.defaultPrevented) return;
  if (target === filter && key === "Enter") {
    event.preventDefault();
    return moveFocus(1);
  }
  if (target === filter && key === "Escape") filter.blur();
  else if (target instanceof Element && target.closest("input, select, textarea, dialog")) return;
  const view = /^[1-9]$/.test(key) && views[Number(key) - 1];
  if (view) location.hash = `#/${view.id}`;
  else if (Object.hasOwn(KEYS, key)) KEYS[key]();
  else return;
  event.preventDefault();
}

document.documentElement.dataset.theme = stored(THEME) ?? "";
takeKey();
void followMesh(showConnection);

/** @type {Page} */
const page = {
  addView: (view) => void (view.isDefault ? views.unshift(view) : views.push(view)),
  api,
  userClass,
  watch,
};
const extension = await import(new URL("extension/extension.js", import.meta.url).href);
await extension.default?.(page);

addEventListener("hashchange", route);
addEventListener("keydown", onKey);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", notify);
filter.addEventListener("input", () => setParams({ q: filter.value, page: "" }));
byId("theme").addEventListener("click", switchTheme);
byId("keys").addEventListener("click", () => help.showModal());
byId("help-close").addEventListener("click", () => help.close());
route();
