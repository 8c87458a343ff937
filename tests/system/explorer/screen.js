// Measures what a reader sees. Each function whose name ends in "Problems" returns a list, empty if all is well.
"use strict";

// Whether a part of the page is under this point, with nothing else covering it.
const isAt = (x, y, part) => part.contains(document.elementFromPoint(x, y));

// Whether an element is painted, lies inside the viewport and its scroll container, and is covered by nothing
// outside `part`. With `sideways`, it may extend beyond the container's left and right edges.
function isSeen(element, part, sideways) {
  if (!element || getComputedStyle(element).visibility !== "visible") return false;
  const box = element.getBoundingClientRect();
  const screen = new DOMRect(0, 0, innerWidth, innerHeight);
  const view = element.closest(".scroller")?.getBoundingClientRect() ?? screen;
  const fits = (outer) => box.top >= outer.top - 1 && box.bottom <= outer.bottom + 1
    && (sideways || box.left >= outer.left - 1 && box.right <= outer.right + 1);
  const x = (sideways ? view : box).left + (sideways ? view : box).width / 2;
  return box.height > 0 && fits(screen) && fits(view) && [box.top + 2, box.bottom - 2].every((y) => isAt(x, y, part));
}

function paneProblems(pane, at) {
  const all = (selector) => [...pane.querySelectorAll(selector)];
  const step = Math.min(at, all(".step").length - 1);
  const [diagram, headings, scroller] = [".rows", ".headings", ".scroller"].map((name) => pane.querySelector(name));
  const row = pane.querySelector(`.step[data-step="${step}"] > rect`);
  const frame = all(".frame")[step];
  const isNarrow = innerWidth < 1366;
  const bottom = row.getBoundingClientRect().bottom;
  const isDrawnBelow = (bar) => {
    const box = bar.getBoundingClientRect();
    return box.bottom > bottom + 8 && isAt(box.left + box.width / 2, Math.max(box.top, bottom) + 4, bar);
  };
  const later = all("[data-step]").filter((it) => Number(it.dataset.step) > step);
  const checks = {
    "the row is not in view": isSeen(row, diagram, isNarrow),
    "the row is not highlighted": all(".step").every((it) => it.matches(".at") === it.contains(row)),
    "a lane heading is not in view": all(".lane").length > 0 && all(".lane").every((it) => isSeen(it, headings, isNarrow)),
    "the sentence is not in view": isSeen(frame.querySelector(".sentence"), frame),
    "the state is not in view": [...frame.querySelectorAll(".fact, .violated")].every((it) => isSeen(it, frame)),
    "the violation's mark is not in view": all(`[data-step="${step}"] .mark.harm-text`).every((it) => isSeen(it, diagram)),
    "a later step is drawn": later.every((it) => getComputedStyle(it).visibility === "hidden"),
    "a bar continues below the row": later.length === 0 || !all(".spans .bar").some(isDrawnBelow),
    "the text is too small": diagram.getBoundingClientRect().width >= 0.89 * diagram.viewBox.baseVal.width,
    "the diagram cannot be scrolled": getComputedStyle(scroller).overflowX === "auto",
  };
  return Object.keys(checks).filter((problem) => !checks[problem]).map((problem) => `step ${step}: ${problem}`);
}

function screenProblems(at) {
  const panes = [...document.querySelectorAll(".pane")];
  if (panes.length === 0) return ["there is no diagram"];
  const problems = panes.flatMap((pane) => paneProblems(pane, at));
  if (![...document.querySelectorAll(".controls > *")].every((it) => isSeen(it, it))) problems.push("a control is not in view");
  if (document.documentElement.scrollWidth > innerWidth) problems.push("the page scrolls sideways");
  return problems;
}

// Goes through every step with the "next" button, from step 0.
function walkProblems(last) {
  return Array.from({ length: last }, (_, step) => {
    document.querySelector("button[name=next]").click();
    return screenProblems(step + 1);
  }).flat();
}

// At a lesson's last step, both stored values and both outcomes are on the screen.
function endingProblems() {
  const parts = [...document.querySelectorAll(".frame.at :is(.value, .outcome)")];
  return parts.length === 4 && parts.every((it) => isSeen(it, it.closest(".frame"))) ? [] : ["an ending is not in view"];
}

// No diagram needs to be scrolled sideways, which would hide its time labels.
function widthProblems() {
  const isWide = (it) => it.scrollWidth > it.clientWidth;
  return [...document.querySelectorAll(".scroller")].some(isWide) ? ["a diagram is cut off"] : [];
}

// Whether the failure is beside or above the repair, and the conclusion follows both.
function orderProblems(isStacked) {
  const [failure, repair] = [...document.querySelectorAll(".pane")].map((pane) => pane.getBoundingClientRect());
  const conclusion = [...document.querySelectorAll("h2")].find((it) => it.innerText === "Conclusion");
  const isOrdered = isStacked ? failure.bottom <= repair.top + 1 : failure.right <= repair.left && failure.top === repair.top;
  return isOrdered && conclusion.getBoundingClientRect().top >= repair.bottom ? [] : ["the parts are out of order"];
}

// Without the page's scripts, every row is painted and no diagram is cut off.
function wholeProblems() {
  const isHidden = (it) => getComputedStyle(it).visibility !== "visible";
  const isCut = (it) => it.scrollHeight > it.clientHeight + 1 || it.clientHeight < 300;
  const rows = [...document.querySelectorAll("[data-step]")];
  const isWhole = rows.length > 0 && !rows.some(isHidden) && ![...document.querySelectorAll(".scroller")].some(isCut);
  return isWhole && !document.querySelector("button[name=play]").checkVisibility() ? [] : ["the diagram is not whole"];
}
