// Sends the chosen package before its form, which then names it. Without this script, a URL works.
"use strict";

const chooser = document.querySelector("#file");
const failure = document.querySelector("#failure");

const upload = async (form, file) => {
  const most = Number(chooser.dataset.bytesMax);
  if (file.size > most) throw new Error(`${file.name} exceeds the package size limit of ${Math.floor(most / 2 ** 20)} MiB.`);
  const headers = { "Content-Type": "application/octet-stream", "X-Akshi-Csrf": form.elements.csrf.value };
  const answer = await fetch("/packages/upload", { method: "POST", body: file, headers }).catch(() => {
    throw new Error("The node is not responding. Try again.");
  });
  if (answer.ok) return answer.json();
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  throw new Error(page.querySelector(".empty .line")?.textContent ?? "You are logged out.");
};

chooser.closest("[hidden]").hidden = false;
chooser.form.addEventListener("submit", async (event) => {
  const [form, file] = [event.target, chooser.files[0]];
  form.elements.upload.value = "";
  if (!file) return;
  event.preventDefault();
  if (form.ariaBusy) return;
  [form.ariaBusy, failure.hidden] = ["true", true];
  try {
    form.elements.upload.value = await upload(form, file);
    form.submit();
  } catch (error) {
    [failure.textContent, failure.hidden] = [error.message, false];
  } finally {
    form.ariaBusy = null;
  }
});
