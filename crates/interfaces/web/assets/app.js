// Keeps live pages current, and improves forms. Everything except uploads and consoles also works without it.

const FETCH_TIMEOUT_MS = 4000;
const RETRY_DELAY_MS = 500;
// How long this node may be silent before the page looks for the master.
const MOVE_DELAY_MS = 5000;
const CLOCK_MARGIN_MS = 60000;
// VMware's names for the extents of a split disk, and for snapshots. The node refuses these, but only after the upload.
const SPLIT_VMDK = /-(s001|f002|0000\d\d(-delta|-sesparse)?)\.vmdk$/;

const main = document.querySelector("main");

function localiseTimes(root) {
  const today = new Date().toDateString();
  const language = navigator.language.startsWith(document.documentElement.lang) ? navigator.language : "en-GB";
  const time = new Intl.DateTimeFormat(language, { timeStyle: "medium" });
  const date = new Intl.DateTimeFormat(language, { dateStyle: "medium", timeStyle: "short" });
  // A schedule has a zone of its own, so a time that is still to come names the browser's.
  const zoned = new Intl.DateTimeFormat(language, { dateStyle: "medium", timeStyle: "long" });
  for (const element of root.querySelectorAll("time")) {
    const at = new Date(element.dateTime);
    element.title = element.textContent;
    const isAhead = at - Date.now() > CLOCK_MARGIN_MS;
    element.textContent = (isAhead ? zoned : at.toDateString() === today ? time : date).format(at);
  }
}

// Makes `old` equal to `fresh`. It keeps the elements, and so the focus, selections, open menus and CSS transitions.
function patch(old, fresh) {
  if (old.isEqualNode(fresh) || old.hasAttribute?.("data-keep")) return;
  if (old.nodeType !== Node.ELEMENT_NODE) {
    old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  const children = [...fresh.childNodes];
  const wanted = new Set(children.map((child) => child.id));
  const kept = new Map();
  for (const child of [...old.children].filter((it) => it.id)) {
    if (wanted.has(child.id)) kept.set(child.id, child);
    else child.remove();
  }
  let next = old.firstChild;
  for (const child of children) {
    const match = child.id ? kept.get(child.id) : next && !next.id && next.nodeName === child.nodeName && next;
    if (match && match === next) next = next.nextSibling;
    else old.insertBefore(match || child, next);
    if (match) patch(match, child);
  }
  while (next) {
    const surplus = next;
    next = next.nextSibling;
    surplus.remove();
  }
}

let timer, events, isFetching, isOutdated, silentSince;

// Browsers allow six connections to a host, so only a visible page that needs it has an event stream.
function followEvents(isWanted) {
  if (!isWanted || events?.readyState === EventSource.CLOSED) {
    events?.close();
    events = undefined;
  }
  if (isWanted && !events && "events" in main.dataset) {
    events = new EventSource("/ui/events");
    events.onmessage = refresh;
    events.addEventListener("status", refresh);
  }
}

function schedule(leastDelay = 0) {
  const isLive = "refresh" in main.dataset && !document.hidden;
  // A node that has lost power never closes its stream.
  followEvents(isLive && !silentSince);
  const delay = silentSince ? RETRY_DELAY_MS : isOutdated ? 0 : main.dataset.refresh * 1000 - leastDelay;
  clearTimeout(timer);
  if (isLive) timer = setTimeout(refresh, Math.max(delay, leastDelay));
}

async function refresh() {
  isOutdated = isFetching;
  if (isFetching) return;
  isFetching = true;
  const started = performance.now();
  let isCurrent = false;
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) });
    if (response.redirected) return location.assign(response.url);
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    silentSince = undefined;
    // Without a master, what was last known is more useful than an error.
    isCurrent = response.status < 500;
    if (isCurrent && fresh.body.className !== document.body.className) return location.reload();
    if (isCurrent) {
      localiseTimes(fresh);
      patch(main, fresh.querySelector("main"));
      document.title = fresh.title;
    }
  } catch {
    silentSince ??= started;
    if (performance.now() - silentSince > MOVE_DELAY_MS) moveToMaster();
  }
  document.querySelector("#offline")?.toggleAttribute("hidden", isCurrent);
  isFetching = false;
  // A page that is slow to make is fetched less often.
  schedule(silentSince ? 0 : performance.now() - started);
}

// Continues under the cluster's name, as soon as that answers.
async function moveToMaster() {
  const url = document.body.dataset.masterUrl;
  if (!url) return;
  const options = { mode: "no-cors", signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) };
  const answer = await fetch(`${url}/version`, options).catch(() => undefined);
  if (answer) location.assign(url + location.pathname + location.search);
}

function debounced(work) {
  let pending;
  return () => {
    clearTimeout(pending);
    pending = setTimeout(work, 150);
  };
}

function setUpFilter(form) {
  const apply = () => {
    // The list keeps the rows that are ticked.
    const ticked = [...main.querySelectorAll("[name=name]:checked")].map((box) => ["name", box.value]);
    history.replaceState(null, "", `?${new URLSearchParams([...new FormData(form), ...ticked])}`);
    refresh();
  };
  form.addEventListener("input", debounced(apply));
}

function setUpAction(form) {
  const preview = async () => {
    const body = new URLSearchParams([...new FormData(form), ["preview", "1"]]);
    const response = await fetch(form.action, { method: "POST", body });
    if (response.ok && !response.redirected) form.querySelector(".command").textContent = await response.text();
  };
  form.addEventListener("input", debounced(preview));
  // A second click would submit a second job.
  const button = form.querySelector("button.primary");
  form.addEventListener("submit", () => (button.disabled = true));
  addEventListener("pageshow", () => (button.disabled = false));
}

// Joins the files of a machine into an archive, without reading them. VMware exports them one by one.
function tar(files) {
  const member = (file) => {
    const header = new Uint8Array(512);
    const write = (offset, length, text) => new TextEncoder().encodeInto(text, header.subarray(offset, offset + length));
    write(0, 100, file.name);
    // GNU's binary size, because the octal one ends at 8 GiB.
    header[124] = 0x80;
    new DataView(header.buffer).setBigUint64(128, BigInt(file.size));
    write(156, 1, "0");
    write(257, 8, "ustar  ");
    // The checksum counts its own field as spaces.
    write(148, 8, " ".repeat(8));
    write(148, 7, `${header.reduce((sum, byte) => sum + byte).toString(8).padStart(6, "0")}\0`);
    return [header, file, new Uint8Array((512 - (file.size % 512)) % 512)];
  };
  return new Blob([...files.flatMap(member), new Uint8Array(1024)]);
}

function setUpUpload(form) {
  const { file, image, doubtful, csrf } = form.elements;
  const [error, progress, button] = [".notice", "progress", "button"].map((it) => form.querySelector(it));
  const request = new XMLHttpRequest();
  const show = (isSending, message = "") => {
    [progress.hidden, button.disabled, error.hidden, error.textContent] = [!isSending, isSending, !message, message];
  };
  file.addEventListener("change", () => {
    if (!image) return;
    image.value ||= (file.files[0]?.name ?? "").replace(/(\.[a-z]\w{1,4})+$/i, "").replace(/[^\w.-]/g, "-");
  });
  request.upload.onprogress = ({ loaded, total }) => (progress.value = loaded / total);
  request.onerror = () => show(false, form.dataset.failed);
  addEventListener("beforeunload", (event) => progress.hidden || event.preventDefault());
  request.onload = () => {
    progress.hidden = true;
    if (Number.isInteger(request.response)) location.assign(`/ui/jobs/${request.response}`);
    else show(false, request.response?.explain ?? form.dataset.failed);
  };
  form.addEventListener("reset", () => {
    request.abort();
    show(false);
  });
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    const names = [...file.files].map(({ name }) => name.toLowerCase());
    if (names.some((name) => name.endsWith(".vmx")) && names.some((name) => SPLIT_VMDK.test(name))) {
      show(false, form.dataset.split);
      return;
    }
    const query = doubtful?.checked ? "?accept_doubtful=1" : "";
    request.open("PUT", image ? `/ui/images/${encodeURIComponent(image.value.trim())}${query}` : form.action);
    request.responseType = "json";
    request.setRequestHeader("X-CSRF-Token", csrf.value);
    request.send(file.files.length > 1 ? tar([...file.files]) : file.files[0]);
    show(true);
  });
}

document.addEventListener("change", ({ target }) => {
  if (!("selectAll" in target.dataset)) return;
  for (const box of target.form.querySelectorAll("[name=name]")) box.checked = target.checked;
});
document.addEventListener("click", ({ target }) => {
  for (const menu of document.querySelectorAll(".menu[open]")) menu.open = menu.contains(target);
  const copied = target.dataset.copy && document.getElementById(target.dataset.copy);
  if (!copied) return;
  // If the browser refuses, the text is at least selected.
  copied.select();
  navigator.clipboard.writeText(copied.value).catch(() => undefined);
});
document.addEventListener("keydown", ({ key }) => {
  if (key === "Escape") document.querySelector(".menu[open]")?.removeAttribute("open");
});
document.addEventListener("visibilitychange", () => (document.hidden || !main.dataset.refresh ? schedule() : refresh()));

document.querySelectorAll("[data-filter]").forEach(setUpFilter);
document.querySelectorAll("[data-preview]").forEach(setUpAction);
document.querySelectorAll("#upload").forEach(setUpUpload);
document.querySelector("[data-load-into]")?.addEventListener("change", async ({ target }) => {
  if (target.files.length) document.getElementById(target.dataset.loadInto).value = await target.files[0].text();
});
localiseTimes(document);
schedule();
