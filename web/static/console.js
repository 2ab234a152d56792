// Keeps an open page up to date, and adds keyboard shortcuts. All pages also work without this script.
"use strict";

const main = document.getElementById("main");
const state = document.getElementById("state");
const clock = document.getElementById("clock");
const SILENT_MS = 8000; // The connection counts as lost after this much silence. The server sends every 2 s.
const ORDER_OLD_MS = 10000;

let source = null;
let heardAt = Date.now();
let sortedAt = Date.now();
let isSorting = false; // Whether the next update may reorder rows.
let isHeld = false;
let latest = null; // The latest rendering of the page's content.
let twins = new Map(); // For each form in use, the same form in the rendering that is being applied, if it has one.
let kept = []; // The forms in use and their edited fields. A refresh neither changes nor removes them.

// -- times in the zone of the browser ---------------------------------------------------------------------------------

const time = new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
const day = new Intl.DateTimeFormat("sv", { year: "numeric", month: "2-digit", day: "2-digit" }); // 2026-01-31

function localize(root) {
  for (const each of root.querySelectorAll("[data-zone]")) each.defaultValue = time.resolvedOptions().timeZone;
  const today = day.format(new Date());
  for (const each of root.querySelectorAll("time[datetime]")) {
    const at = new Date(each.dateTime);
    const isShort = each.dataset.style === "time" && day.format(at) === today;
    const clock = each.dataset.style === "time" ? time.format(at) : time.format(at).slice(0, 5);
    each.textContent = isShort ? clock : `${day.format(at)} ${clock}`;
  }
}

// -- new content ------------------------------------------------------------------------------------------------------

// Patch only what differs, so that focus, selected text and scroll positions survive. Elements are matched by their
// data-key regardless of position, and keep their order until the user sorts again.
function update(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  if ("own" in old.dataset) return; // This script manages the element's content itself.
  if (kept.includes(old)) return updateRows(old, fresh);
  if (old.nodeName === "FORM") old.reset(); // Otherwise a field that was once edited would not follow its default.
  if (old.nodeName === "DETAILS") fresh.open = old.open; // Keep it open or closed as the user left it.
  const isAtEnd = "follow" in old.dataset && old.scrollTop + old.clientHeight >= old.scrollHeight - 4;
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  updateChildren(old, fresh);
  if (isAtEnd) old.scrollTop = old.scrollHeight;
}

// Keep the tables in a form up to date while the rest of the form stands still.
function updateRows(form, fresh) {
  const bodies = [...fresh.querySelectorAll("tbody")].map((body) => [placeOf(body), body]);
  for (const body of form.querySelectorAll("tbody")) {
    const at = bodies.findIndex(([place]) => place === placeOf(body));
    if (at >= 0) updateChildren(body, bodies.splice(at, 1)[0][1]);
  }
}

function keyOf(node) {
  if (node.nodeName === "FORM") return node.getAttribute("action");
  return node.dataset?.key ?? (node.nodeName === "TR" ? node.querySelector("[type=checkbox]")?.value : undefined);
}

// Return whether `fresh` is the new rendering of `old`. What surrounds a form in use moves together with that form.
function isSame(old, fresh) {
  if (old.nodeName !== fresh.nodeName || keyOf(old) !== keyOf(fresh)) return false;
  return [...twins].every(([form, twin]) => !twin || old.contains(form) === fresh.contains(twin));
}

function updateChildren(old, fresh) {
  const plain = nodesOf(old);
  const pairs = nodesOf(fresh).map((node) => {
    const at = plain.findIndex((each) => isSame(each, node));
    return [node, at < 0 ? null : plain.splice(at, 1)[0]];
  });
  for (const node of plain) if (!kept.some((each) => node.contains(each))) node.remove();
  let last = null; // The node after which the next node belongs.
  for (const [node, match] of pairs) {
    if (match) update(match, node);
    const isPlaced = match && (match.dataset?.key && !isSorting ? true : before(match, plain) === last);
    if (!isPlaced) old.insertBefore(match ?? node, last ? last.nextSibling : old.firstChild);
    if (!match) showEnds(node);
    last = match ?? node;
  }
}

// Scroll growing content, such as the log of a running job, to its end.
function showEnds(root) {
  for (const each of root.querySelectorAll?.("[data-follow]") ?? []) each.scrollTop = each.scrollHeight;
  if (root.dataset?.follow !== undefined) root.scrollTop = root.scrollHeight;
}

const isBlank = (node) => node.nodeType === Node.TEXT_NODE && !node.data.trim();

function nodesOf(parent) {
  return [...parent.childNodes].filter((node) => !isBlank(node));
}

function before(node, skipped) {
  do node = node.previousSibling;
  while (node && (isBlank(node) || skipped.includes(node)));
  return node;
}

function applyLatest() {
  const fresh = latest.cloneNode(true);
  const forms = [...main.querySelectorAll("form")].filter(isInUse);
  twins = new Map(forms.map((form) => [form, findTwin(fresh, form)]));
  kept = [...forms, ...forms.flatMap(fieldsOf).filter(isEdited)];
  updateChildren(main, fresh);
}

// Bring the forms that the user has left up to date, even if the server has nothing new.
function catchUp() {
  if (kept.length) applyLatest();
}

function show(html) {
  latest = new DOMParser().parseFromString(html, "text/html").body;
  localize(latest);
  applyLatest();
  if (isSorting) sortedAt = Date.now();
  isSorting = false;
  document.dispatchEvent(new Event("refreshed"));
}

// -- the stream -------------------------------------------------------------------------------------------------------

function connect() {
  source?.close();
  source = null;
  if (document.hidden || isHeld || isSending) return;
  source = new EventSource(location.href);
  source.addEventListener("message", (event) => {
    if (isHeld) return;
    show(JSON.parse(event.data));
    heard();
  });
  source.addEventListener("same", () => {
    catchUp();
    heard();
  });
  source.addEventListener("reload", () => reload(false));
  source.addEventListener("trouble", (event) => lost(JSON.parse(event.data)));
  source.addEventListener("error", async () => {
    lost("");
    if (source?.readyState !== EventSource.CLOSED) return; // The browser reconnects automatically.
    const answer = await fetch(location.href, { headers: { Accept: "text/html" } }).catch(() => null);
    if (answer && !answer.ok) reload(answer.status === 401);
    setTimeout(connect, 3000);
  });
}

// Show the login form or the error page. An error page would take away what the user has typed, so it has to wait.
function reload(needsLogin) {
  const forms = [...main.querySelectorAll("form")];
  if (isSending) return;
  if (!needsLogin && forms.some(hasEdits)) return lost("This page cannot be loaded now. It stays open for your input.");
  saveDrafts(forms, false);
  location.reload();
}

function heard() {
  heardAt = Date.now();
  document.body.classList.remove("lost");
  write(state, "live");
  state.title = "";
  write(clock, time.format(heardAt));
  const age = Date.now() - sortedAt;
  for (const button of main.querySelectorAll(".again")) {
    button.hidden = age < ORDER_OLD_MS;
    write(button, `Sorted ${age < 100000 ? `${Math.round(age / 1000)} s` : `${Math.round(age / 60000)} min`} ago`);
  }
  // Sort again automatically while the page is unattended, as on a wall display.
  const limit = main.querySelector("[data-sort-again]")?.dataset.sortAgain;
  if (limit && age > 1000 * limit && !main.matches(":hover") && !main.contains(document.activeElement)) sortAgain();
}

function lost(why) {
  document.body.classList.add("lost");
  write(state, "no data since");
  write(clock, time.format(heardAt));
  state.title = why;
}

function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function sortAgain() {
  isSorting = true;
  connect();
}

setInterval(() => {
  if (source && Date.now() - heardAt > SILENT_MS) lost("");
}, 1000);
document.addEventListener("visibilitychange", connect);
window.addEventListener("pageshow", (event) => event.persisted && connect()); // The user navigated back to this page.
window.navigation?.addEventListener("navigateerror", connect); // The user has stopped waiting for another page.
document.addEventListener("toggle", catchUp, true);

// -- what the mouse does ----------------------------------------------------------------------------------------------

document.addEventListener("click", async (event) => {
  const button = event.target.closest("button");
  if (button?.matches(".again")) sortAgain();
  if (button?.id === "keys") document.getElementById("help").showModal();
  if (button?.dataset.copy) {
    const text = document.getElementById(button.dataset.copy);
    getSelection().selectAllChildren(text);
    await navigator.clipboard?.writeText(text.textContent); // The clipboard API needs HTTPS or localhost.
    write(button, navigator.clipboard ? "Copied" : "Selected");
  }
  for (const menu of document.querySelectorAll("details.menu[open]")) {
    if (!menu.contains(event.target)) menu.open = false;
  }
});

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (form.method === "dialog" || isSending) return;
  if (form.method === "post") {
    stopIfOutdated(event, latest);
    if (event.defaultPrevented) return;
    saveDrafts(form.querySelector("[name=confirm]") ? [] : [form], true); // A confirmation counts only once.
  }
  source?.close(); // If this page noticed that its queue is gone, its reload would cancel the navigation.
});

document.addEventListener("change", (event) => {
  if (event.target.matches("form.filter select, form.filter [type=checkbox]")) event.target.form.requestSubmit();
  if (event.target.matches("[data-all]")) {
    for (const box of event.target.form.querySelectorAll("tbody [type=checkbox]")) box.checked = event.target.checked;
  }
});

// -- squares: a link that leads to the job under the mouse, or to the one that the arrow keys have chosen --------------

const STEPS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

// Return the offsets of the square at index `place`, such as "17" or "1024-2047". Squares start at multiples of their size.
function jobsAt(link, place) {
  const size = Number(link.dataset.size);
  for (const span of link.dataset.spans.split(",")) {
    const [first, last] = span.split("-").map(Number);
    const begin = Math.floor(first / size) + place;
    if (begin <= Math.floor(last / size)) {
      const from = Math.max(first, begin * size);
      const to = Math.min(last, (begin + 1) * size - 1);
      return from === to ? `${from}` : `${from}-${to}`;
    }
    place -= Math.floor(last / size) - Math.floor(first / size) + 1;
  }
  return "";
}

function choose(link, column, row) {
  const svg = link.querySelector("svg");
  const { width, height } = svg.viewBox.baseVal;
  column = Math.min(width - 1, Math.max(0, column));
  row = Math.min(height - 1, Math.max(0, row));
  const jobs = jobsAt(link, row * width + column);
  if (!jobs) return;
  const cursor = svg.querySelector("rect");
  cursor.removeAttribute("hidden");
  cursor.setAttribute("x", column);
  cursor.setAttribute("y", row);
  link.href = link.dataset.path + jobs;
  const center = new DOMPoint(column + 0.5, row + 0.5);
  const label = [...svg.querySelectorAll("path")].find((path) => path.isPointInStroke(center))?.dataset.label ?? "";
  write(link.parentElement.querySelector("output"), `${jobs}: ${label}`);
}

function chosen(link) {
  const cursor = link.querySelector("rect:not([hidden])");
  return cursor && [Number(cursor.getAttribute("x")), Number(cursor.getAttribute("y"))];
}

for (const type of ["pointermove", "pointerdown"]) {
  document.addEventListener(type, (event) => {
    const link = event.target.closest?.("a.squares");
    if (!link) return;
    const svg = link.querySelector("svg");
    const { left, top, width } = svg.getBoundingClientRect();
    const size = width / svg.viewBox.baseVal.width;
    choose(link, Math.floor((event.clientX - left) / size), Math.floor((event.clientY - top) / size));
  });
}

document.addEventListener("keydown", (event) => {
  if (!event.target.matches?.("a.squares")) return;
  const at = chosen(event.target);
  const step = STEPS[event.key];
  if (step) {
    event.preventDefault();
    const worst = event.target.querySelector("path").getAttribute("d").match(/\d+/g).map(Number); // The worst status is drawn first.
    if (at) choose(event.target, at[0] + step[0], at[1] + step[1]);
    else choose(event.target, worst[0], worst[1]);
  } else if (event.key === "Enter" && at) choose(event.target, ...at); // A refresh may have reset the link.
});

// -- keys -------------------------------------------------------------------------------------------------------------

let isGoing = false; // Whether "g" was pressed, so that the next key selects a page.

function row(step) {
  const rows = [...main.querySelectorAll("tbody tr, .list > li")].filter((each) => each.querySelector("a"));
  const at = rows.findIndex((each) => each.contains(document.activeElement));
  rows[at < 0 ? 0 : Math.min(rows.length - 1, Math.max(0, at + step))]?.querySelector("a").focus();
}

const KEYS = {
  "/": () => main.querySelector("input[type=search]")?.focus(),
  "?": () => document.getElementById("help").showModal(),
  j: () => row(1),
  k: () => row(-1),
  x: () => document.activeElement.closest("tr")?.querySelector("[type=checkbox]")?.click(),
  r: sortAgain,
  g: () => (isGoing = true),
  " ": () => hold(),
};

function hold() {
  isHeld = !isHeld;
  connect();
  write(state, isHeld ? "frozen at" : "live");
}

document.addEventListener("keydown", (event) => {
  const target = event.target;
  if (event.key === "Escape") {
    const menu = target.closest?.("details.menu[open]");
    if (menu) {
      menu.open = false;
      menu.querySelector("summary").focus();
    } else if (target.matches("input")) target.blur();
  }
  if (event.ctrlKey || event.altKey || event.metaKey || target.matches("input, textarea, select") || target.closest("dialog")) return;
  if (event.key === " " && (!main.querySelector("[data-hold]") || target.matches("button, summary, a"))) return;
  const link = isGoing && document.querySelector(`[data-go="${CSS.escape(event.key)}"]`);
  if (link || KEYS[event.key]) event.preventDefault();
  if (isGoing) {
    isGoing = false;
    link?.click();
  } else KEYS[event.key]?.();
});

localize(document);
showEnds(main);
latest = main.cloneNode(true);
restoreDrafts(main);
document.querySelector("nav [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
document.getElementById("keys").hidden = false;
connect();
