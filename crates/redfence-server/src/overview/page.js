// Shows GET /v1/overview. Users' text is only ever assigned to textContent.
"use strict";

const MAX_ROWS = 100;
const MAX_WAITERS = 4;
const INTERVAL_MS = 1000;
const TIMEOUT_MS = 60000;
/** The sections that each part of `health` supplies. Its errors begin with the name of the first. */
const SECTIONS = { locks: ["locks", "leaders"], store: ["queues", "budgets", "tasks"] };

/** @type {(id: string) => any} */
const element = id => document.getElementById(id);

/** @param {number | null} ms */
function duration(ms) {
  if (ms === null) return "";
  const seconds = Math.ceil(ms / 1000), minutes = Math.round(seconds / 60);
  return seconds < 120 ? `${seconds} s` : minutes < 120 ? `${minutes} min` : `${Math.round(minutes / 60)} h`;
}

/** @param {string[]} labels */
function waiters(labels) {
  const more = labels.length - MAX_WAITERS;
  return labels.slice(0, MAX_WAITERS).join("\n") + (more > 0 ? `\nand ${more} more` : "");
}

/**
 * Changes only the cells that differ, so that a selection survives.
 * @param {string} id
 * @param {(string | number | null)[][]} rows
 * @param {number} total
 */
function fill(id, rows, total) {
  const section = element(id), body = section.querySelector("tbody"), heads = section.querySelectorAll("th");
  rows = rows.slice(0, MAX_ROWS);
  section.classList.toggle("empty", rows.length === 0);
  section.querySelector("small").textContent =
    total > rows.length ? `${rows.length} of ${total.toLocaleString()}` : total || "none";
  while (body.rows.length > rows.length) body.deleteRow(-1);
  rows.forEach((values, index) => {
    const row = body.rows[index] ?? body.insertRow();
    values.forEach((value, column) => {
      const cell = row.cells[column] ?? row.insertCell(), text = (value ?? "").toLocaleString();
      cell.className = heads[column].className;
      cell.dataset.heading = heads[column].textContent;
      if (cell.textContent !== text) cell.textContent = text;
    });
  });
}

/**
 * Shows claimed tasks first, then those that will run again after an error, then dead ones, then the rest.
 * @param {any[]} queues
 */
function showTasks(queues) {
  /** @type {(task: any) => number} */
  const rank = task => task.state === "claimed" ? 0 : task.state === "dead" ? 2 : task.error ? 1 : 3;
  const tasks = [];
  let total = 0;
  for (const queue of queues) {
    for (const task of [...queue.claims, ...queue.waiting_tasks, ...queue.dead_tasks]) tasks.push({ ...task, queue: queue.name });
    // A filter that selects only claims of a queue leaves out its other tasks.
    total += queue.matching_claims + (queue.dead_tasks.length && queue.dead) + (queue.waiting_tasks.length && queue.open - queue.claimed);
  }
  tasks.sort((one, other) => rank(one) - rank(other));
  fill("tasks", tasks.map(it => [it.queue, it.task, it.state, duration(it.age_ms), it.agent, it.attempts, it.error]), total);
}

/**
 * @param {Record<string, any[]> & {totals: Record<string, number>, matching_held_keys: number}} overview
 *   The schema Overview of /openapi.json.
 */
function show({ health, locks, leaders, queues, budgets, held_keys, matching_held_keys, totals, errors, ...rest }) {
  element("health").replaceChildren(...health.map(({ name, problem }) => Object.assign(document.createElement("li"), {
    textContent: problem ? `${name}: ${problem}` : name,
    className: problem ? "bad" : "",
  })));
  /** @type {(lock: any) => string[]} */
  const details = lock =>
    [duration(lock.held_ms), lock.state === "held" ? duration(lock.ms_left) : lock.state, waiters(lock.waiters)];
  /** @type {(lock: any) => string} */
  const purpose = lock => lock.purpose === lock.agent ? "" : lock.purpose;
  fill("locks", locks.map(lock => [lock.name, lock.agent, purpose(lock), ...details(lock)]), totals.locks);
  element("omitted").hidden = !rest.may_omit_classic_locks;
  fill("leaders", leaders.map(term => [term.name, term.purpose, ...details(term)]), totals.leaders);
  fill("queues", queues.map(it => [it.name, it.open, it.claimed, it.completed, it.dead]), totals.queues);
  fill("budgets", budgets.map(it => [it.name, it.limit, it.spent, it.reserved, it.available]), totals.budgets);
  fill("held", held_keys.map(it => [it.key, it.by, duration(it.ms_left)]), matching_held_keys);
  element("held").hidden = held_keys.length === 0;
  showTasks(queues);
  // "none" would be untrue of a section that the caller may not see, or that could not be read.
  for (const [source, ids] of Object.entries(SECTIONS)) {
    const isListed = health.some(part => part.name === source), hasFailed = errors.some(it => it.startsWith(ids[0]));
    for (const section of ids.map(element)) {
      section.hidden = !isListed;
      if (hasFailed) section.querySelector("small").textContent = "unknown";
    }
  }
  element("problem").textContent = errors.map(error => `Cannot show ${error}`).join("\n");
  element("updated").textContent = `Updated at ${new Date().toLocaleTimeString()}`;
}

async function load() {
  const token = sessionStorage.getItem("token");
  const query = new URLSearchParams({ filter: element("filter").value, limit: `${MAX_ROWS}` });
  const response = await fetch(`v1/overview?${query}`, {
    headers: token ? { authorization: `Bearer ${token}` } : {},
    cache: "no-store",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  const body = await response.json(), isRefused = [401, 403].includes(response.status);
  if (!response.ok && !isRefused) throw new Error(body.detail);
  element("login").hidden = !isRefused;
  document.getElementsByTagName("main")[0].hidden = isRefused;
  if (!isRefused) return show(body);
  element("health").replaceChildren();
  element("updated").textContent = "";
  element("problem").textContent = token ? body.detail : "";
}

let timer = 0, isLoading = false, isRequested = false;

/** Sends one request at a time, and none while the page is hidden or needs a token. */
async function refresh() {
  clearTimeout(timer);
  isRequested = isLoading;
  if (isLoading || document.hidden) return;
  isLoading = true;
  const begun = performance.now(), error = await load().catch(error => error);
  isLoading = false;
  document.body.classList.toggle("outdated", Boolean(error));
  if (error) element("problem").textContent = `The server does not answer (${error.message}). Trying again.`;
  const pause = Math.min(Math.max(INTERVAL_MS, performance.now() - begun), 5 * INTERVAL_MS);
  if (isRequested || element("login").hidden) timer = setTimeout(refresh, isRequested ? 0 : pause);
}

/** A fragment is not sent to the server, so a link can carry the token in it. */
function start() {
  const token = new URLSearchParams(location.hash.slice(1)).get("token");
  if (token) sessionStorage.setItem("token", token);
  history.replaceState(null, "", location.pathname);
  refresh();
}

element("login").addEventListener("submit", (/** @type {Event} */ event) => {
  event.preventDefault();
  sessionStorage.setItem("token", element("token").value.trim());
  refresh();
});
element("filter").addEventListener("input", refresh);
document.addEventListener("visibilitychange", refresh);
addEventListener("hashchange", start);
start();
