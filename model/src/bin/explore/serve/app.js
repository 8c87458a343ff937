// The parts of a page that need the server. Every page is complete without this script.
"use strict";

// The latest request for the parts of a trace page that depend on the step.
let refreshed = Promise.resolve();

// Replaces those parts with the ones at this address, unless the reader has moved on meanwhile.
async function refresh(address) {
  const text = await fetch(address).then((response) => response.text()).catch(() => "");
  if (address !== location.href) return;
  const page = new DOMParser().parseFromString(text, "text/html");
  for (const part of document.querySelectorAll("[data-follows]")) {
    const hadFocus = part.contains(document.activeElement);
    const notice = part.id === "choices" ? ["The server does not answer. Start it again, and reload this page."] : [];
    part.replaceChildren(...page.getElementById(part.id)?.childNodes ?? notice);
    if (hadFocus) (part.querySelector(".choices li > a") ?? part.querySelector("a"))?.focus({ preventScroll: true });
  }
  if (page.title) document.title = page.title;
  awaitMarks();
}

// Asks again for as long as the server is searching the states that follow.
let marksTimer = null;
function awaitMarks() {
  clearTimeout(marksTimer);
  if (document.querySelector("[data-pending]")) marksTimer = setTimeout(() => { refreshed = refresh(location.href); }, 400);
}

// A link to the shortest way to a violation plays it, once.
function playIfAsked() {
  const address = new URL(location.href);
  if (!address.searchParams.has("play")) return;
  address.searchParams.delete("play");
  history.replaceState(null, "", address);
  document.querySelector(".stepper button[name=play]")?.click();
}

document.addEventListener("step", (event) => {
  if (!("at" in event.target.dataset)) return;
  const address = new URL(location.href);
  address.searchParams.set("at", event.detail);
  history.replaceState(null, "", address);
  refreshed = refresh(location.href);
});

// A digit chooses what happens next, from the choices of the current step.
document.addEventListener("keydown", async (event) => {
  if (event.altKey || event.ctrlKey || event.metaKey || !/^[1-9]$/.test(event.key)) return;
  await refreshed;
  document.querySelectorAll(".choices li > a")[Number(event.key) - 1]?.click();
});

// A choice loads a new page. The choices keep the keyboard focus, and their place on a screen that is scrolled.
const CHOICES_TOP = "choices-top", CHOICES_FOCUS = "choices-focus";
document.addEventListener("click", (event) => {
  if (!event.target.closest(".choices li > a:not([data-go]), .states a")) return;
  const isFromKeyboard = event.detail === 0;
  if (isFromKeyboard) sessionStorage.setItem(CHOICES_FOCUS, "");
  if (scrollY > 0) sessionStorage.setItem(CHOICES_TOP, document.getElementById("choices").getBoundingClientRect().top);
});

function takeStored(name) {
  const value = sessionStorage.getItem(name);
  sessionStorage.removeItem(name);
  return value;
}

function returnToChoices() {
  const top = takeStored(CHOICES_TOP);
  const hadFocus = takeStored(CHOICES_FOCUS) !== null;
  const choices = document.getElementById("choices");
  if (top !== null && choices) scrollBy(0, choices.getBoundingClientRect().top - Number(top));
  if (hadFocus) document.querySelector(".choices li > a")?.focus({ preventScroll: true });
}

const POLL_TIME = 400;

// Shows the progress of this page's search.
async function look(progress) {
  const query = new URLSearchParams({ scenario: progress.dataset.scenario });
  const answer = await fetch(`/run/progress?${query}`).catch(() => null);
  if (!answer) { progress.querySelector("[role=status]").textContent = "the server has stopped"; return; }
  const now = await answer.json();
  if (!now.running) { showResult(progress, `/run?${query}`); return; }
  for (const field of progress.querySelectorAll("[data-field]")) {
    const value = now[field.dataset.field];
    field.textContent = field.dataset.field === "seconds" ? value.toFixed(1) : String(value);
  }
  setTimeout(() => look(progress), POLL_TIME);
}

// Replaces only the progress, so that the form keeps what was typed during the search.
async function showResult(progress, address) {
  const text = await fetch(address).then((response) => response.text());
  progress.replaceWith(new DOMParser().parseFromString(text, "text/html").getElementById("progress") ?? "");
  document.querySelector("form.question button").disabled = false;
  // Another tab may have asked the question again.
  followProgress();
}

function followProgress() {
  const progress = document.querySelector("#progress[data-running=true]");
  if (progress) setTimeout(() => look(progress), POLL_TIME);
}

// Removes the notice of another search when that has ended. Asking for this page's question does not keep it running.
async function awaitOtherSearch(notice) {
  const query = new URLSearchParams({ scenario: question.elements.scenario.value });
  const now = await fetch(`/run/progress?${query}`).then((response) => response.json()).catch(() => ({}));
  const name = now.running ? now.scenario : now.other_search;
  if (!name) { notice.remove(); return; }
  notice.querySelector("a").search = `scenario=${name}`;
  setTimeout(() => awaitOtherSearch(notice), POLL_TIME);
}

// Marks the answer as that of another question while a setting differs from the one that the page came with.
function compareWithAnswer() {
  const isChanged = (field) => field.options ? !field.selectedOptions[0].defaultSelected : field.value !== field.defaultValue;
  const notice = document.getElementById("form-changed");
  if (notice) notice.hidden = ![...question.querySelectorAll(".fields :is(input, select)")].some(isChanged);
}

document.addEventListener("submit", (event) => {
  if (!event.target.closest("#progress")) return;
  event.preventDefault();
  fetch(event.target.action, { method: "POST", body: new URLSearchParams(new FormData(event.target)) });
});

const question = document.querySelector("form.question");
question?.addEventListener("input", compareWithAnswer);
// Back can show the page as it was left, with the fields of the next question.
addEventListener("pageshow", (event) => {
  if (!event.persisted || !document.getElementById("progress")) return;
  question.reset();
  compareWithAnswer();
});
const otherSearch = document.getElementById("other-search");
if (otherSearch) awaitOtherSearch(otherSearch);
followProgress();
addEventListener("load", playIfAsked);
addEventListener("load", returnToChoices);
awaitMarks();
