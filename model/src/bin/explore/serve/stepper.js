// The stepper: reveals the diagrams of a page step by step, and keeps the current row on the screen.
// It needs no server. After each move it dispatches a "step" event, whose detail is the step's number.
"use strict";

document.documentElement.classList.add("js");

addEventListener("DOMContentLoaded", () => {
  const root = document.querySelector(".stepper");
  if (!root) return;

  // Milliseconds for which play shows an ordinary step, and an event such as a fault.
  const STEP_TIME = 800, EVENT_TIME = 2000;
  // Pixels to keep in view below the current row, and on each side of the lane on which the step happens.
  const BELOW = 54, BESIDE = 135;
  const KEYS = { ArrowRight: "next", ArrowLeft: "previous", Home: "first", End: "last", n: "event", p: "play" };

  const slider = root.querySelector(".slider");
  const button = (name) => root.querySelector(`button[name=${name}]`);
  const panes = [...root.querySelectorAll(".pane")].map((pane) => ({
    frames: [...pane.querySelectorAll(".frame")],
    rows: [...pane.querySelectorAll(".step")],
    drawn: [...pane.querySelectorAll("[data-step]")],
    live: pane.querySelector(".frames"),
    scroller: pane.querySelector(".scroller"),
    headings: pane.querySelector(".headings"),
    diagram: pane.querySelector(".rows"),
    spans: pane.querySelector(".spans"),
    details: pane.querySelector(".details"),
  }));
  const last = Number(slider.max);
  const isAddressed = "at" in root.dataset;
  let at = 0;
  let timer = null;

  const isEvent = (step) => panes.some(({ frames }) => frames[step]?.hasAttribute("data-event"));

  function nextEvent() {
    for (let step = at + 1; step <= last; step += 1) if (isEvent(step)) return step;
    return at;
  }

  const TARGETS = { first: () => 0, previous: () => Math.max(at - 1, 0), next: () => Math.min(at + 1, last), last: () => last, event: nextEvent };

  // A trace that is shorter than the other stays at its last step.
  function reveal(pane) {
    const end = pane.rows.length - 1;
    const step = Math.min(at, end);
    for (const list of [pane.frames, pane.rows]) list.forEach((item, index) => item.classList.toggle("at", index === step));
    for (const item of pane.drawn) item.classList.toggle("future", Number(item.dataset.step) > step);
    const row = pane.rows[step].querySelector("rect").getBBox();
    const whole = pane.diagram.viewBox.baseVal;
    pane.spans.setAttribute("height", step === end ? whole.y + whole.height : row.y + row.height);
    if (pane.details) pane.details.href = pane.details.href.replace(/\bat=\d+$/, `at=${step}`);
    follow(pane, pane.rows[step]);
  }

  // Scrolls a row to just above the bottom of its pane, so that the steps that led to it are in view too.
  function follow({ scroller, headings, diagram }, row) {
    const view = scroller.getBoundingClientRect();
    const box = row.querySelector("rect").getBoundingClientRect();
    const top = view.top + scroller.clientTop + headings.getBoundingClientRect().height;
    const bottom = view.top + scroller.clientHeight;
    const shift = (from, to, min, max) => Math.min(from - min, Math.max(to - max, 0));
    const above = Math.max(bottom - top - box.height - BELOW, 0);
    const x = box.left + Number(row.dataset.x ?? 0) * box.width / diagram.viewBox.baseVal.width;
    const moves = "x" in row.dataset || at === 0;
    scroller.scrollBy({
      top: shift(box.top - above, box.bottom + BELOW, top, bottom),
      left: moves ? shift(x - BESIDE, x + BESIDE, view.left, view.left + scroller.clientWidth) : 0,
    });
  }

  function show(step) {
    at = Math.min(step, last);
    slider.value = at;
    root.querySelector(".position").textContent = `step ${at} of ${last}`;
    // Unlike "disabled", this leaves the keyboard focus on the button.
    for (const [name, target] of Object.entries(TARGETS)) button(name).setAttribute("aria-disabled", target() === at);
    panes.forEach(reveal);
  }

  function announce() {
    root.dispatchEvent(new CustomEvent("step", { bubbles: true, detail: at }));
    if (!isAddressed) history.replaceState(null, "", `#step-${at}`);
  }

  function go(step) {
    setPlaying(false);
    root.scrollIntoView({ block: "nearest" });
    show(step);
  }

  function setPlaying(playing) {
    clearTimeout(timer);
    timer = playing ? setTimeout(advance, isEvent(at) ? EVENT_TIME : STEP_TIME) : null;
    root.classList.toggle("playing", playing);
    button("play").textContent = playing ? "Pause" : "Play";
    // Speech cannot keep up with play.
    for (const { live } of panes) live.setAttribute("aria-live", playing ? "off" : "polite");
  }

  // Does not scroll the page, so that the reader can scroll away while it plays.
  function advance() {
    show(at + 1);
    setPlaying(at < last);
    announce();
  }

  function act(name) {
    if (name !== "play") {
      go(TARGETS[name]());
    } else if (timer) {
      go(at);
    } else {
      go(at === last ? 0 : at);
      setPlaying(at < last);
    }
    announce();
  }

  function goToFragment() {
    const step = /^#step-(\d+)$/.exec(location.hash)?.[1];
    if (step && !isAddressed) go(Number(step));
  }

  const isModified = (event) => event.altKey || event.ctrlKey || event.metaKey || event.shiftKey;

  document.addEventListener("keydown", (event) => {
    if (isModified(event) || !KEYS[event.key]) return;
    // The arrow keys scroll a focused diagram that is wider than its pane.
    const isWide = event.target.matches(".scroller") && event.target.scrollWidth > event.target.clientWidth;
    if (isWide && event.key.startsWith("Arrow")) return;
    event.preventDefault();
    act(KEYS[event.key]);
  });

  document.addEventListener("click", (event) => {
    const control = event.target.closest(".controls button");
    if (control) return act(control.name);
    // After a click, the arrow keys must still step. They scroll only a diagram that Tab has reached.
    event.target.closest(".scroller")?.blur();
    const link = event.target.closest("[data-go], [data-step]");
    if (!link || isModified(event)) return;
    event.preventDefault();
    go(Number(link.dataset.go ?? link.dataset.step));
    announce();
  });

  slider.addEventListener("input", () => go(Number(slider.value)));
  slider.addEventListener("change", announce);
  addEventListener("hashchange", goToFragment);
  new ResizeObserver(() => show(at)).observe(root);

  // A page that waited for its search is a reload, and the browser would scroll it back to the top.
  if (isAddressed) history.scrollRestoration = "manual";
  root.classList.add("ready");
  if (isAddressed) go(Number(root.dataset.at)); else show(0);
  goToFragment();
});
