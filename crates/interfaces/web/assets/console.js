// Connects xterm.js or noVNC to the guest, and again whenever the connection ends, as it does in a migration.

const RECONNECT_DELAY_MS = 500;
// The audit log has a line for each attempt, and the page of a stopped guest may stay open for days.
const MAX_RECONNECT_DELAY_MS = 10000;
const CHECK_INTERVAL_MS = 3000;
// Longer than a node waits for a new master.
const FETCH_TIMEOUT_MS = 10000;
const CTRL_C = "\x03";
const ESCAPE = "\x1b";
// What follows the escape in the terminal's own reports. Pasted text and cursor keys begin with an escape too.
const REPORT = /^(\[[?>]?[\d;]*(\$y|[Rcnt])$|\[[IO]$|[\]P].)/;

const [area, state, reason, lost, leave] = ["console", "console-state", "console-reason", "console-lost", "leave"].map(
  (id) => document.getElementById(id),
);

function showState(isConnected, why = "") {
  state.className = `badge ${isConnected ? "good" : "off"}`;
  state.textContent = isConnected ? state.dataset.connected : state.dataset.connecting;
  [reason.hidden, reason.textContent] = [!why, why];
}

// Each of these returns a function that attaches the console to a new socket.
async function serial() {
  const [{ Terminal }, { FitAddon }] = await Promise.all([
    import("/ui/libraries/xterm/xterm.mjs"),
    import("/ui/libraries/xterm/addon-fit.mjs"),
  ]);
  const fontFamily = getComputedStyle(document.body).getPropertyValue("--mono");
  const terminal = new Terminal({ fontFamily, fontSize: 14, scrollback: 5000, theme: { background: "#0b1116" } });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(area);
  new ResizeObserver(() => fit.fit()).observe(area);
  terminal.focus();
  // Once a part of a line may be lost, nothing is sent until the user knows: a shell would run what is left of it.
  let current, isMidLine, isUnanswered;
  lost.querySelector("button").onclick = () => {
    lost.hidden = true;
    terminal.focus();
  };
  terminal.onData((text) => {
    const isTyped = !(text.startsWith(ESCAPE) && REPORT.test(text.slice(1)));
    if (current?.readyState !== WebSocket.OPEN) {
      if (isTyped) lost.hidden = false;
    } else if (lost.hidden || text === CTRL_C) {
      lost.hidden = true;
      current.send(text);
      if (isTyped) [isMidLine, isUnanswered] = [!text.endsWith("\r") && text !== CTRL_C, true];
    }
  });
  return (socket) => {
    current = socket;
    if (isMidLine || isUnanswered) lost.hidden = false;
    isMidLine = isUnanswered = false;
    // After a refusal, its reason stays until the connection has lasted.
    socket.onopen = () => reason.hidden && showState(true);
    socket.onmessage = ({ data }) => {
      showState(true);
      isUnanswered = false;
      terminal.write(new Uint8Array(data));
    };
  };
}

async function screen() {
  const { default: RFB } = await import("/ui/libraries/novnc/core/rfb.js");
  // The query is the version of our files, without which a browser could take an old one from its cache.
  const { setUpPaste } = await import(`./paste.js${new URL(import.meta.url).search}`);
  let current, connected;
  document.getElementById("ctrl-alt-del").onclick = () => current.sendCtrlAltDel();
  setUpPaste(() => connected?.socket.readyState === WebSocket.OPEN && connected.screen);
  return (socket) => {
    area.replaceChildren();
    current = Object.assign(new RFB(area, socket), { scaleViewport: true, background: "transparent" });
    current.addEventListener("connect", () => {
      showState(true);
      connected = { socket, screen: current };
      // A user who is editing a text to paste would go on typing into the guest.
      if (document.getElementById("paste").hidden) current.focus();
    });
  };
}

const attach = await { serial, screen }[area.dataset.kind]();

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

// Why no further connection can succeed: the right was revoked, or the instance no longer has this name.
let refusal;

// Returns the instance's node, "" while the cluster can't tell, or null if the page's own node is silent.
async function findNode() {
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(FETCH_TIMEOUT_MS) });
    if (response.redirected) location.assign(response.url);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if ([403, 404].includes(response.status)) refusal = page.querySelector("main p").textContent;
    return page.getElementById("console")?.dataset.node ?? "";
  } catch {
    return null;
  }
}

// Runs one connection, and returns why it has ended. A node that loses power closes nothing, so this also watches where
// the instance is.
async function connect(node) {
  const socket = new WebSocket(`wss://${location.host}${location.pathname}/socket`);
  socket.binaryType = "arraybuffer";
  const closed = new Promise((resolve) => socket.addEventListener("close", resolve));
  attach(socket);
  for (;;) {
    const event = await Promise.race([closed, sleep(CHECK_INTERVAL_MS)]);
    if (event) return event.reason;
    if (socket.readyState === WebSocket.OPEN) showState(true);
    const found = await Promise.race([closed.then(() => ""), findNode()]);
    if (found !== "" && found !== node) break;
  }
  socket.close();
  return "";
}

// Both consoles swallow the Tab key.
area.addEventListener(
  "keydown",
  (event) => {
    if (!event.ctrlKey || event.key !== "]") return;
    event.stopPropagation();
    leave.focus();
  },
  { capture: true },
);

for (let node = area.dataset.node, refusals = 0; !refusal; node = await findNode()) {
  if (node) {
    const why = await connect(node);
    showState(false, why);
    refusals = why ? refusals + 1 : 0;
  }
  await sleep(Math.min(RECONNECT_DELAY_MS * 1.1 ** refusals, MAX_RECONNECT_DELAY_MS));
}
showState(false, refusal);
state.hidden = true;
