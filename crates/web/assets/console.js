// Connects xterm.js or noVNC to the guest, and again whenever the connection ends, as it does in a migration.

const RECONNECT_DELAY_MS = 1000;

const [area, state, reason, leave] = ["console", "console-state", "console-reason", "leave"].map((id) =>
  document.getElementById(id),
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
  let current;
  terminal.onData((text) => current?.readyState === WebSocket.OPEN && current.send(text));
  return (socket) => {
    current = socket;
    socket.onopen = () => reason.hidden && showState(true);
    socket.onmessage = ({ data }) => {
      showState(true);
      terminal.write(new Uint8Array(data));
    };
  };
}

async function screen() {
  const { default: RFB } = await import("/ui/libraries/novnc/core/rfb.js");
  let current;
  document.getElementById("ctrl-alt-del").onclick = () => current.sendCtrlAltDel();
  return (socket) => {
    current = Object.assign(new RFB(area, socket), { scaleViewport: true, background: "transparent" });
    current.addEventListener("connect", () => {
      showState(true);
      current.focus();
    });
  };
}

const attach = await { serial, screen }[area.dataset.kind]();

function connect() {
  const socket = new WebSocket(`wss://${location.host}${location.pathname}/socket`);
  socket.binaryType = "arraybuffer";
  // The reason of the last refusal stays until a connection has lasted.
  let lasted;
  socket.addEventListener("open", () => (lasted = setTimeout(() => showState(true), RECONNECT_DELAY_MS)));
  socket.addEventListener("close", async (event) => {
    clearTimeout(lasted);
    showState(false, event.reason);
    setTimeout(connect, RECONNECT_DELAY_MS);
    const page = await fetch(location.href, { method: "HEAD" }).catch(() => undefined);
    if (page?.redirected) location.assign(page.url);
  });
  attach(socket);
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
connect();
