// Keeps the page fresh while somebody looks at it, and answers requests with keys.
// Everything works without this script, too.
"use strict";

const PAUSE_MS = 2000;
const PAUSE_MAX_MS = 6000; // after a while without changes
const GUARD_MS = 500; // no key or click counts in the first half second of a page, or after a move
const seen = new Map(); // the HTML of each fragment as the node sent it last
let etag = "";
let pause = PAUSE_MS;

const fragments = (page) =>
  new Map([...page.querySelectorAll("[data-fragment]")].map((one) => [one.dataset.fragment, one]));

// ---- times: "until 18:35" becomes "3 min 20 s left"

const lasted = (seconds) => {
  const s = Math.max(0, Math.round(seconds));
  if (s < 60) return `${s} s`;
  if (s < 600) return `${Math.floor(s / 60)} min ${s % 60} s`;
  if (s < 3600) return `${Math.floor(s / 60)} min`;
  if (s < 86400) return `${Math.floor(s / 3600)} h ${Math.floor((s % 3600) / 60)} min`;
  return `${Math.floor(s / 86400)} d`;
};

const tick = () => {
  const now = Date.now();
  for (const time of document.querySelectorAll("time[data-until], time[data-ago]")) {
    const { until, ago } = time.dataset;
    const text = until ? `${lasted((until - now) / 1000)} left` : `${lasted((now - ago) / 1000)} ago`;
    if (time.textContent !== text) time.textContent = text;
  }
  for (const bar of document.querySelectorAll("svg[data-until]")) {
    const { since, until } = bar.dataset;
    const left = Math.min(100, Math.max(0, (100 * (until - now)) / (until - since)));
    bar.querySelector(".fill").setAttribute("width", `${left}%`);
  }
};

// ---- the page asks for itself again, and takes over what changed

// A person who is typing, or who reads an open answer, is not disturbed.
const isChanged = (field) => field.value !== field.defaultValue || field.checked !== field.defaultChecked;
const isBusy = (part) =>
  part.contains(document.activeElement) ||
  part.querySelector("details[open], dialog[open], [aria-busy] button") !== null ||
  [...part.querySelectorAll("input:not([type=hidden]), textarea")].some(isChanged);

// Returns false if something new was left out, so that the next answer brings it again.
const take = (page) => {
  const now = fragments(document);
  const next = fragments(page);
  const main = document.querySelector("main");
  const isSame = now.size === next.size && [...now.keys()].every((name) => next.has(name));
  if (!isSame && !isBusy(main)) {
    remember(page);
    const fresh = page.querySelector("main");
    for (const [name, part] of next) if (!fresh.contains(part)) now.get(name)?.replaceWith(part);
    fresh.querySelector("#news")?.after(...main.querySelectorAll("#flash")); // the node sends it only once
    main.replaceWith(fresh);
    return true;
  }
  let isWhole = isSame;
  for (const [name, part] of next) {
    const html = part.outerHTML;
    if (seen.get(name) === html || !now.has(name)) continue;
    if (isBusy(now.get(name))) {
      isWhole = false;
      continue;
    }
    seen.set(name, html);
    now.get(name).replaceWith(part);
  }
  return isWhole;
};

const remember = (page) => {
  seen.clear();
  for (const [name, part] of fragments(page)) seen.set(name, part.outerHTML);
};

const waiting = () => Number(/^\((\d+)\)/.exec(document.title)?.[1] ?? 0);

const say = (text) => {
  const news = document.querySelector("#news");
  if (news) news.textContent = text;
};

const show = (id, isShown) => {
  const note = document.getElementById(id);
  if (!note || note.hidden !== isShown) return;
  note.hidden = !isShown;
  const time = note.querySelector("b");
  if (time) time.textContent = new Date().toLocaleTimeString([], { hour: "2-digit", minute: "2-digit", timeZoneName: "short" });
};

let asked = 0; // requests are numbered, so that a late answer cannot replace a newer one
let taken = 0;

const refresh = async () => {
  if (document.body.dataset.answer !== undefined) return; // the answer to a form has no address
  const [number, address] = [++asked, location.href];
  let answer;
  try {
    answer = await fetch(address, {
      headers: { "X-Akshi-Live": "1", ...(etag && { "If-None-Match": etag }) },
      redirect: "error",
    });
  } catch {
    return show("offline", true);
  }
  const isOurs = answer.headers.has("X-Akshi-Page");
  // Another node has taken its port, or a proxy answers in its place.
  show("offline", answer.status === 421 || (answer.status >= 502 && !isOurs));
  const isLocked = answer.status === 403 && !isOurs;
  if (isLocked && document.body.dataset.paired !== undefined) return location.reload(); // it was removed
  show("locked", isLocked);
  if (!isOurs) {
    pause = answer.status === 304 ? Math.min(PAUSE_MAX_MS, pause + 500) : PAUSE_MAX_MS;
    return;
  }
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  if (number < taken || address !== location.href) return;
  taken = number;
  const before = waiting();
  const stood = forms();
  const places = new Set([...document.forms].filter((form) => !isGuarded(form)).map(place));
  pause = PAUSE_MS;
  if (take(page)) etag = answer.headers.get("ETag");
  document.dispatchEvent(new CustomEvent("fresh", { detail: page }));
  document.title = page.title;
  const more = waiting() - before;
  if (more > 0) say(more === 1 ? "One more item is waiting for you" : `${more} more items are waiting for you`);
  renewed();
  // While all forms are the same, none is guarded: a growing reply must not disable its Stop button.
  if (forms() !== stood) guardAllBut([...document.forms].filter((form) => places.has(place(form))));
};

// Agents and strangers decide when a list changes, and the second half of a double click can land on
// the next page. So a click does nothing if its form has only just appeared or moved.
let movedAt = performance.now();
let settled = []; // the forms that stayed as they were at `movedAt`
const subjects = (form) => [...form.querySelectorAll("input[type=hidden]")].map((field) => field.value);
const forms = () => [...document.forms].map((form) => [form.action, subjects(form)]).join();
const place = (form) => {
  const { x, y } = form.getBoundingClientRect();
  return JSON.stringify([form.action, subjects(form), Math.round(x), Math.round(y)]);
};
const isGuarded = (form) => performance.now() - movedAt < GUARD_MS && !settled.includes(form);
const guardAllBut = (unmoved) => {
  [movedAt, settled] = [performance.now(), unmoved];
};
const stray = (event) => {
  const form = event.target instanceof Element && event.target.closest("form");
  if (event.isTrusted && form && isGuarded(form)) event.preventDefault();
};

const live = async () => {
  for (;;) {
    await new Promise((resume) => setTimeout(resume, pause));
    if (document.visibilityState === "visible") await refresh();
  }
};

// ---- the node handles a form once per nonce (submissions.py)

// Polled pages have no nonce, so that their HTML stays the same. This page's nonce is therefore taken
// out of its fields, and added to each form when it is sent.
let nonce = "";
for (const field of document.querySelectorAll("input[name=csrf]")) [field.value, nonce] = field.value.split(".");

const random = () => [...crypto.getRandomValues(new Uint8Array(12))].map((byte) => byte.toString(16).padStart(2, "0")).join("");

const addNonce = ({ formData }) => {
  if (formData.has("csrf")) formData.set("csrf", `${formData.get("csrf")}.${nonce}`);
};

// ---- going back restores a typed message, which browsers do not do for `autocomplete=off`

// Other fields are left out, because they may hold keys and the history is saved to disk.
const draft = () => document.querySelector("form[method=post] input[name=text]");

const saveDraft = ({ target }) => {
  if (target === draft()) history.replaceState({ draft: target.value }, "");
};

const restoreDraft = () => {
  const field = draft();
  if (!field || field.value || !history.state?.draft) return;
  field.value = history.state.draft;
  field.closest("details")?.setAttribute("open", "");
};

// ---- a form that takes a while says so

const working = (event) => {
  const [form, button] = [event.target, event.submitter];
  if (!button?.dataset.working || event.defaultPrevented) return;
  if (form.ariaBusy) return event.preventDefault();
  form.ariaBusy = "true";
  [button.dataset.idle, button.textContent] = [button.textContent, button.dataset.working];
  say(button.dataset.working);
};

const idle = () => {
  for (const button of document.querySelectorAll("form[aria-busy] button[data-idle]")) {
    [button.form.ariaBusy, button.textContent] = [null, button.dataset.idle];
  }
};

// ---- keys: Y once, A always, N deny, J K next and previous request

const KEYS_OFF = "akshi-keys-off";
const areKeysOff = () => localStorage.getItem(KEYS_OFF) !== null;
let shownAt = performance.now();
let shown = "";

const open = (details) => {
  details.open = true;
  (details.querySelector("input:not([type=hidden]), button") ?? details).focus();
};

const press = (event) => {
  const target = event.target;
  const isTyping = target instanceof Element && target.closest("input, textarea, select, [contenteditable]");
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey || event.repeat || areKeysOff()) return;
  const decide = document.querySelector("[data-keys]");
  if (!decide) return;
  const key = event.key.toLowerCase();
  const step = { j: "next", k: "prev" }[key];
  if (step) {
    document.querySelector(`a[rel=${step}]`)?.click();
    return;
  }
  if (performance.now() - shownAt < GUARD_MS) return;
  const part = decide.querySelector(`[data-key="${key}"]`);
  if (!part) return;
  event.preventDefault();
  if (part instanceof HTMLDetailsElement) open(part);
  else if (part.dataset.confirm !== undefined) part.focus();
  else part.click();
};

const keysButton = () => {
  for (const button of document.querySelectorAll("button[data-turn-keys]")) {
    button.hidden = false;
    button.textContent = areKeysOff() ? "Turn shortcuts on" : "Turn shortcuts off";
  }
};

// The half second begins again when another request takes the place of the one that was shown.
const guard = () => {
  const request = document.querySelector("[data-keys]")?.dataset.keys ?? "";
  if (request !== shown) shownAt = performance.now();
  shown = request;
};

const renewed = () => {
  guard();
  keysButton();
  tick();
};

document.addEventListener("keydown", press);
document.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.altKey || event.isComposing) return;
  // On a phone, Enter is the only way to a new line.
  if (event.target.dataset?.enterSends === undefined || matchMedia("(pointer: coarse)").matches) return;
  event.preventDefault();
  event.target.form.requestSubmit(event.target.form.querySelector("button.primary"));
});
document.addEventListener("click", stray);
document.addEventListener("submit", working);
document.addEventListener("formdata", addNonce);
document.addEventListener("change", saveDraft);
addEventListener("pageshow", restoreDraft);
addEventListener("pageshow", idle);
addEventListener("pageshow", (event) => {
  if (!event.persisted) return;
  // A page from the back/forward cache counts as newly loaded.
  nonce = random();
  guardAllBut([]);
});
document.addEventListener("click", (event) => {
  if (!(event.target instanceof Element) || !event.target.closest("button[data-turn-keys]")) return;
  if (areKeysOff()) localStorage.removeItem(KEYS_OFF);
  else localStorage.setItem(KEYS_OFF, "1");
  keysButton();
});
document.addEventListener("visibilitychange", () => {
  pause = PAUSE_MS;
  if (document.visibilityState === "visible") refresh();
});
document.documentElement.dataset.script = ""; // keys are shown only if they work
remember(document);
renewed();
setInterval(tick, 1000);
live();
