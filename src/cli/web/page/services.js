// The services of all users: how to call them, and how busy they are.

/** @import { Service, View } from "./types.js" */
import { api } from "./api.js";
import { h, render } from "./dom.js";
import { duration, matches, number, quoted } from "./format.js";
import { card, facts, jobAddress, problem, reasonOf, statePill } from "./parts.js";
import { follow, notify, watch } from "./store.js";

/** The mesh does not announce requests, so the list is loaded again after so many milliseconds. */
const RELOAD_EVERY = 2000;

/** @param {Service} service */
const fullName = ({ owner, name }) => `${owner}/${name}`;

/** @param {string} text */
const note = (text) => h("span.muted", {}, ` · ${text}`);

/** @param {Service} service */
function address(service) {
  if (!service.allowed || !service.current) return false;
  if (service.address) return h("code", {}, service.address);
  return ["run ", h("code", {}, `gpuvine connect ${quoted(fullName(service))}`)];
}

/** @param {Service} service */
function models({ models, models_address: address, current }) {
  if (!models.length) return false;
  return [models.join(", "), current && address && [" at ", h("code", {}, address)]];
}

/** @param {Service} service */
function replicas({ replicas_ready: ready, replicas_wanted: wanted, replicas_max: most }) {
  const counts = wanted === null ? `${ready} ready` : `${ready} ready, ${wanted} wanted`;
  return [counts, note(`at most ${most}`)];
}

/** @param {Service} service */
function requests({ connections, connections_waiting: waiting }) {
  if (waiting === null) return `${number(connections)} open or waiting`;
  return `${number(connections - waiting)} open, ${number(waiting)} waiting`;
}

/** @param {Service} service */
function wait({ wait_millis: millis }) {
  if (millis === null) return false;
  return millis < 60_000 ? `${(millis / 1000).toFixed(1)}s` : duration(millis / 1000);
}

/**
 * @param {Service} service
 * @param {number} now
 */
function serviceCard(service, now) {
  const aside = [
    statePill(service.state),
    !service.current && service.state !== "stopping" && h("span.pill", {}, "not current"),
    h("a.link.push", { href: jobAddress(service.job), "data-item": true }, "Job"),
  ];
  // The reason of an exposed service contains the warning.
  const reason = reasonOf(service, now);
  const told = reason && h(service.exposed ? "p.notice" : "p.muted", {}, reason);
  const list = facts([
    ["Address", address(service)],
    ["Models", models(service)],
    ["Replicas", replicas(service)],
    ["Nodes", service.nodes.join(", ")],
    ["Requests", requests(service)],
    [service.connections_waiting ? "Waiting for" : "Last wait", wait(service)],
  ]);
  return card(fullName(service), aside, h("div.padded.stack", {}, told, list));
}

/** @type {View} */
export const services = {
  id: "services",
  title: "Services",
  filter: "Filter: name, user, state, model",
  open(root, signal) {
    let round = 0;
    const timer = setInterval(() => {
      round += 1;
      notify();
    }, RELOAD_EVERY);
    signal.addEventListener("abort", () => clearInterval(timer));
    const all = follow(
      signal,
      () => [round],
      /** @returns {Promise<Service[]>} */
      (_, signal) => api("/web/services", { signal }),
    );
    watch(signal, ({ filter, now }) => {
      const cards = all.value
        ?.filter((it) => matches(filter, [fullName(it), it.state, ...it.models, ...it.nodes]))
        .map((it) => serviceCard(it, now));
      const none = all.value?.length
        ? "No service matches the filter."
        : ["There are no services. Start one with ", h("code", {}, "gpuvine serve"), "."];
      const list = cards?.length ? h("div.services", {}, cards) : h("p.card.empty", {}, none);
      render(root, problem(all.error), cards && list);
    });
  },
};
