// Protects the forms that the user is working on from refreshes, refusals and an expired login.
// `console.js` calls most of this. Pages without refreshes need only the first part.
"use strict";

// -- sending only once ------------------------------------------------------------------------------------------------

let isSending = false; // Whether a form is waiting for its response.

// This runs after the listeners of the document, which may stop the form.
window.addEventListener("submit", (event) => {
  if (event.target.method !== "post" || event.defaultPrevented) return;
  if (isSending) event.preventDefault(); // The server would carry out both requests.
  isSending = true;
});
window.addEventListener("pageshow", (event) => event.persisted && (isSending = false));
window.navigation?.addEventListener("navigateerror", () => (isSending = false)); // The user has stopped waiting.

// -- forms in use -----------------------------------------------------------------------------------------------------

const isBox = (field) => field.type === "checkbox" || field.type === "radio";
const fieldsOf = (form) => [...form.querySelectorAll("input:not([type=hidden]), select, textarea")];
const nameOf = (field) => (isBox(field) ? `${field.name}=${field.value}` : field.name);
const valueIn = (field) => (isBox(field) ? field.checked : field.value);

function defaultOf(field) {
  if (field.options) return (field.querySelector("[selected]") ?? field.options[0])?.value ?? "";
  return isBox(field) ? field.defaultChecked : field.defaultValue;
}

const isEdited = (field) => valueIn(field) !== defaultOf(field);
const hasEdits = (form) => fieldsOf(form).some(isEdited);
const isStarted = (form) => hasEdits(form) || form.matches("details[open] > form");
const isInUse = (form) => isStarted(form) || document.activeElement?.form === form || form.querySelector("button:active");

// Return the keys of an element's ancestors and a form's action, which identify it in another rendering of the page.
function placeOf(element) {
  const keys = [element.getAttribute("action")];
  for (let at = element; at; at = at.parentElement) if (at.dataset.key) keys.push(at.dataset.key);
  return JSON.stringify(keys);
}

function hiddenOf(form) {
  return JSON.stringify([...form.querySelectorAll("[type=hidden]")].map((field) => [field.name, field.value]));
}

// Return the form at `place` in `root`. If there are several, their hidden fields tell them apart.
function findForm(root, place, hidden) {
  const forms = [...root.querySelectorAll("form")].filter((form) => placeOf(form) === place);
  return forms.length === 1 ? forms[0] : forms.find((form) => hiddenOf(form) === hidden);
}

const findTwin = (root, form) => findForm(root, placeOf(form), hiddenOf(form));

function editsOf(fields) {
  return Object.fromEntries(fields.filter(isEdited).map((field) => [nameOf(field), valueIn(field)]));
}

function applyEdits(form, edits) {
  for (const field of fieldsOf(form)) {
    if (Object.hasOwn(edits, nameOf(field))) field[isBox(field) ? "checked" : "value"] = edits[nameOf(field)];
  }
}

// Stop a form that would undo somebody else's change, and show the user's edits on top of that change. `root` is the
// latest rendering of the page. If a hidden field such as a version has changed too, the server decides instead.
function stopIfOutdated(event, root) {
  const form = event.target;
  const twin = findTwin(root, form);
  if (!twin || hiddenOf(twin) !== hiddenOf(form)) return;
  const defaults = new Map(fieldsOf(twin).map((field) => [nameOf(field), defaultOf(field)]));
  const changed = fieldsOf(form).filter((field) => (defaults.get(nameOf(field)) ?? defaultOf(field)) !== defaultOf(field));
  if (!changed.length) return;

  event.preventDefault();
  const current = twin.cloneNode(true);
  applyEdits(current, editsOf(fieldsOf(form)));
  form.replaceWith(current);
  current.querySelector("button")?.focus();
  const names = changed.map((field) => field.name).join(", ");
  showRefusal(`Nothing was sent, because somebody else has changed this meanwhile: ${names}. Check the form, and send it again.`);
}

function showRefusal(text) {
  const note = Object.assign(document.createElement("p"), { className: "note bad", role: "alert", textContent: text });
  document.querySelector("body > .note")?.remove();
  document.getElementById("main").before(note);
  note.scrollIntoView({ block: "center" });
}

// -- drafts, which carry forms to the next load of the page -----------------------------------------------------------

const pageAndUser = () => `${location.pathname}${location.search} ${document.querySelector(".who a")?.textContent}`;

// Store the forms as they are, with their hidden versions. Passwords are never stored.
function saveDrafts(forms, isSent) {
  const drafts = forms.filter(isStarted).map((form) => ({
    place: placeOf(form),
    hidden: hiddenOf(form),
    html: form.outerHTML,
    edits: editsOf(fieldsOf(form).filter((field) => !["password", "file"].includes(field.type))),
  }));
  sessionStorage.drafts = JSON.stringify({ owner: pageAndUser(), isSent, drafts });
}

// Put the stored forms back into `root`, unless they were sent and accepted.
function restoreDrafts(root) {
  const { owner, isSent, drafts } = JSON.parse(sessionStorage.drafts ?? "{}");
  delete sessionStorage.drafts;
  const refusal = document.querySelector("body > .note.bad");
  const isBack = performance.getEntriesByType("navigation")[0]?.type === "back_forward"; // The response never came.
  if (owner !== pageAndUser() || (isSent && !refusal && !isBack)) return;

  // After a conflict, the user knows about the other change, so the edits go into the current form.
  const isConflict = isSent && refusal?.dataset.code === "Conflict";
  for (const { place, hidden, html, edits } of drafts) {
    const current = findForm(root, place, hidden);
    const form = isConflict && current ? current : new DOMParser().parseFromString(html, "text/html").forms[0];
    applyEdits(form, edits);
    if (current) current.replaceWith(form);
    else if (hasEdits(form)) root.prepend(Object.assign(form, { className: "panel" })); // The page has lost this form.
    for (let at = form.closest("details"); at; at = at.parentElement.closest("details")) at.open = true;
  }
}
