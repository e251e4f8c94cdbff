// The page of a conversation: sends without leaving it, shows text while it is written, uploads files.
// The node makes all HTML. `refresh`, `random` and `nonce` are those of akshi.js.
// Without this script, only files and copying are missing.
"use strict";

const SLICE_BYTES = 32 * 48 * 1024; // one request; a slow line manages that in the 30 s that it has
const FIELD_CHARS_MAX = 5000; // a longer text may not fit into a form, and is measured
const FIELD_BYTES_MAX = 56 * 1024;
const AGAIN_MS = 300; // at least, from one stream to the next
const thread = document.querySelector("#thread");
const composer = document.querySelector("#composer");
const field = document.querySelector("#text");
const chatError = document.querySelector("#chat-error");
const sentAs = new WeakMap(); // the HTML of an element as the node sent it
let attached = [];
let isSending = false;
let isListening = false;
let message = null; // the text and the id of a message that may not have arrived

// ---- taking over what is new

const keepingTheEnd = (change) => {
  const page = document.documentElement;
  const wasAtEnd = page.scrollHeight - page.scrollTop - page.clientHeight < 80;
  change();
  if (wasAtEnd) scrollTo(0, page.scrollHeight);
};

const noted = (element) => {
  sentAs.set(element, element.outerHTML);
  return element;
};

const merge = (page) => {
  const next = page.querySelector("#thread");
  if (!next) return;
  const old = new Map([...thread.children].map((item) => [item.id, item]));
  const items = [...next.children].map((item) => {
    const shown = old.get(item.id);
    const isStreamed = isListening && item.dataset.live && item.dataset.live === shown?.dataset.live; // which is ahead
    return isStreamed || sentAs.get(shown) === item.outerHTML ? shown : noted(item);
  });
  for (const item of old.values()) if (!items.includes(item)) item.remove();
  items.forEach((item, at) => thread.children[at] === item || thread.insertBefore(item, thread.children[at] ?? null));
  const [turn, nextTurn] = [document, page].map((one) => one.querySelector("#turn"));
  if (sentAs.get(turn) !== nextTurn.outerHTML) turn.replaceWith(noted(nextTurn));
};

// ---- the text while it is written

const listen = async () => {
  const address = thread.querySelector("[data-live]")?.dataset.live;
  if (isListening || !address || document.visibilityState !== "visible") return;
  isListening = true;
  const rested = new Promise((resume) => setTimeout(resume, AGAIN_MS));
  try {
    const answer = await fetch(address, { headers: { "X-Akshi-Live": "1" } });
    if (!answer.ok) return; // the next refresh tries again
    const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", read; !(read = await reader.read()).done; ) {
      const lines = (rest + read.value).split("\n");
      rest = lines.pop();
      const item = thread.querySelector("[data-live]");
      if (item?.dataset.live !== address) {
        reader.cancel();
        break;
      }
      if (lines.length) keepingTheEnd(() => (item.firstElementChild.innerHTML = JSON.parse(lines.at(-1))));
    }
    await refresh();
    await rested;
  } catch {
    return; // akshi.js says that the node does not answer
  } finally {
    isListening = false;
  }
  listen();
};

// ---- sending

const post = async (address, body, headers = {}) => {
  const answer = await fetch(address, { method: "POST", body, headers }).catch(() => {
    throw new Error("The node is not responding. Try again.");
  });
  nonce = random(); // the page stays, and its next form is a new one
  if (answer.ok) return answer;
  const text = await answer.text();
  const said = new DOMParser().parseFromString(text, "text/html").querySelectorAll("#problem, h1 + .empty :is(.line, pre)");
  const isPlain = answer.headers.get("Content-Type")?.startsWith("text/plain");
  throw new Error([...said].map((one) => one.textContent).join("\n") || (isPlain ? text : "You are logged out."));
};

// Returns the field that names a stored file. A text has no name.
const upload = async (blob, name, button) => {
  const key = Math.floor(Math.random() * 2 ** 48);
  const headers = { "Content-Type": "application/octet-stream", "X-Akshi-Csrf": composer.elements.csrf.value };
  let url = "";
  for (let offset = 0; offset < blob.size; offset += SLICE_BYTES) {
    const address = `/chat/upload?upload=${key}&size=${blob.size}&offset=${offset}`;
    if (button) button.textContent = `${name}: ${Math.round((100 * offset) / blob.size)} %`;
    url = await (await post(address, blob.slice(offset, offset + SLICE_BYTES), headers)).json();
  }
  return JSON.stringify([url, name, blob.type]);
};

const withContent = async (fields) => {
  const text = field.value;
  // A second attempt has the same ids, so the agent gets the message once.
  const content = JSON.stringify([text, attached.map((file) => [file.name, file.size, file.lastModified])]);
  if (message?.content !== content) message = { content, id: random() };
  fields.set("id", message.id);
  fields.set("c", fields.get("c") || message.id.slice(0, 12));
  if (text.length > FIELD_CHARS_MAX && String(fields).length > FIELD_BYTES_MAX) {
    fields.set("text", "");
    fields.append("part", await upload(new Blob([text]), ""));
  }
  const buttons = document.querySelector("#attached").children;
  for (const [at, file] of [...attached].entries()) fields.append("part", await upload(file, file.name, buttons[at]));
};

const complain = (text) => {
  chatError.textContent = text;
  chatError.hidden = !text;
};

const submit = async (event) => {
  const [form, button] = [event.target, event.submitter];
  if (!form.closest(".chat")) return;
  event.preventDefault();
  const isMessage = button.id === "send";
  const text = field.value;
  if (isSending || (isMessage && !text.trim() && !attached.length)) return;
  isSending = true;
  complain("");
  try {
    const fields = new URLSearchParams(new FormData(form, button));
    if (isMessage) await withContent(fields);
    else fields.delete("text");
    const answer = await post(button.getAttribute("formaction") ?? form.action, fields);
    if (isMessage) [field.value, attached, message] = [field.value.replace(text, ""), [], null];
    history.replaceState(null, "", answer.url);
    if (matchMedia("(hover: hover)").matches) field.focus(); // a phone would open its keyboard
    await refresh();
    scrollTo(0, document.documentElement.scrollHeight);
  } catch (failure) {
    complain(failure.message);
  } finally {
    isSending = false;
    listFiles();
  }
};

// ---- copying

thread.addEventListener("click", async ({ target }) => {
  if (target.dataset.copyText === undefined) return;
  try {
    await navigator.clipboard.writeText(target.dataset.copyText);
    target.textContent = "Copied";
    setTimeout(() => (target.textContent = "Copy"), 2000);
  } catch {
    complain("This browser does not let the page copy. Select the text instead.");
  }
});

// ---- files

const listFiles = () => {
  const buttons = attached.map((file) => {
    const button = Object.assign(document.createElement("button"), { type: "button", className: "file" });
    button.textContent = `${file.name} ×`;
    button.setAttribute("aria-label", `Remove ${file.name}`);
    button.addEventListener("click", () => {
      attached = attached.filter((one) => one !== file);
      listFiles();
      field.focus();
    });
    return button;
  });
  document.querySelector("#attached").replaceChildren(...buttons);
};

const attach = (files) => {
  const most = Number(composer.dataset.bytesMax);
  const large = [...files].find((file) => file.size > most);
  complain(large ? `${large.name} exceeds the limit of ${most / 2 ** 20} MiB. Split it into smaller files.` : "");
  attached.push(...[...files].filter((file) => file.size <= most));
  listFiles();
};

const chooser = document.querySelector("#files");
if (chooser) {
  const button = document.querySelector("#attach");
  button.hidden = false;
  button.addEventListener("click", () => chooser.click());
  chooser.addEventListener("change", () => {
    attach(chooser.files);
    chooser.value = "";
  });
  document.addEventListener("dragover", (event) => event.dataTransfer.types.includes("Files") && event.preventDefault());
  for (const kind of ["drop", "paste"]) {
    document.addEventListener(kind, (event) => {
      const { files, types } = event.dataTransfer ?? event.clipboardData;
      if (!files.length || (kind === "paste" && types.includes("text/plain"))) return; // offices add a picture of the text
      event.preventDefault();
      attach(files);
    });
  }
}

document.addEventListener("submit", submit);
document.addEventListener("fresh", (event) => {
  keepingTheEnd(() => merge(event.detail));
  listen();
});
for (const element of [...thread.children, document.querySelector("#turn")]) noted(element);
scrollTo(0, document.documentElement.scrollHeight);
// A diff can fill many screens, and its answer stands above it.
const lastMessage = [...thread.querySelectorAll(".message")].at(-1);
if (lastMessage?.querySelector(".diff")) {
  document.querySelector("#text").focus({ preventScroll: true }); // autofocus would scroll
  lastMessage.firstElementChild.scrollIntoView({ block: "center" });
}
listen();
